"""Reads and writes a cluster over TLS with redis-py's defaults. Any error or wrong value ends the script.

usage: load.py HOST FOLDER PASSWORD_FILE. FOLDER has the files ca, cert and key. Each line of the standard input is
answered after two more rounds over all keys.
"""
import pathlib
import select
import shutil
import sys
import time

import redis

KEYS = 100
host, folder, password_file = sys.argv[1:]


class PasswordFile(redis.CredentialProvider):
    def get_credentials(self):
        return (pathlib.Path(password_file).read_text(),)


# The test replaces the servers' files one after the other.
cert, key = (shutil.copy(f"{folder}/{name}", f"{folder}/client.{name}") for name in ("cert", "key"))
cluster = redis.RedisCluster(
    host=host, port=6390, credential_provider=PasswordFile(), ssl=True, ssl_check_hostname=False,
    ssl_ca_certs=f"{folder}/ca", ssl_certfile=cert, ssl_keyfile=key,
)
rounds = 0


def run_round():
    global rounds
    for number in range(KEYS):
        found = cluster.set(f"key:{number}", rounds + 1, get=True)
        assert int(found or 0) == rounds, (number, found, rounds)
        time.sleep(0.002)
    rounds += 1
    cluster.disconnect_connection_pools()


while True:
    run_round()
    if select.select([sys.stdin], [], [], 0)[0]:
        if not sys.stdin.readline():
            break
        run_round()
        run_round()
        print("ok", flush=True)
