"""Writes and reads keys over TLS. usage: redis_py.py HOST PORT FOLDER node|cluster certificate|anonymous"""
import sys

import redis

host, port, folder, kind, identity = sys.argv[1:]
options = {"ssl": True, "ssl_check_hostname": False, "ssl_ca_certs": f"{folder}/ca"}
if identity == "certificate":
    options |= {"ssl_certfile": f"{folder}/cert", "ssl_keyfile": f"{folder}/key"}
client = (redis.RedisCluster if kind == "cluster" else redis.Redis)(host=host, port=int(port), **options)
for number in range(30):
    client.set(f"key:{number}", "python")
    assert client.get(f"key:{number}") == b"python"
