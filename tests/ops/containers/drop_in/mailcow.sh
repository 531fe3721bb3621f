printf 'requirepass %s\nuser quota on nopass ~QW_* -@all +get +hget +ping\n' "$REDISPASS" >/redis.conf
exec redis-server /redis.conf
