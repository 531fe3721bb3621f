"""The Lua scripts of the rows, by the name of their placeholder."""

SCRIPTS = {
    "nothing": "return 1",
    "loop": "local sum = 0 for at = 1, 2000 do sum = sum + at % 7 end return sum",
    "json": "return cjson.encode(cjson.decode(ARGV[1]))",
    "msgpack": """
        local value = cjson.decode(ARGV[1])
        for _ = 1, 5 do value = cmsgpack.unpack(cmsgpack.pack(value)) end
        return #value.items""",
    "patterns": """
        local words = {}
        for word in ARGV[1]:gmatch('%a+') do words[#words + 1] = string.format('%s=%d', word, #word) end
        return (table.concat(words, ','):gsub('=%d', '!'):gsub('^%l', string.upper))""",
    "tables": """
        local items = {}
        for at = 1, 100 do table.insert(items, {rank = at * 37 % 101, name = tostring(at)}) end
        table.sort(items, function(a, b) return a.rank < b.rank end)
        local names = {}
        for _, item in pairs(items) do table.insert(names, item.name) end
        table.sort(names)
        return {unpack(names, 1, 10)}""",
    "calls": "for at = 1, 50 do redis.call('HINCRBY', KEYS[1], 'field' .. at % 10, 1) end",
    "reply": "return redis.call('HGETALL', KEYS[1])",
    "token_bucket": """
        local rate, capacity = tonumber(ARGV[1]), tonumber(ARGV[2])
        local time = redis.call('TIME')
        local now = time[1] * 1000 + math.floor(time[2] / 1000)
        local state = redis.call('HMGET', KEYS[1], 'tokens', 'at')
        local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + (now - (tonumber(state[2]) or now)) * rate)
        local is_allowed = tokens >= 1
        redis.call('HSET', KEYS[1], 'tokens', is_allowed and tokens - 1 or tokens, 'at', now)
        redis.call('PEXPIRE', KEYS[1], 60000)
        return {is_allowed and 1 or 0, tostring(tokens)}""",
    "sliding_window": """
        local time = redis.call('TIME')
        local now = time[1] + time[2] / 1e6
        redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - 60)
        if redis.call('ZCARD', KEYS[1]) >= 30 then redis.call('ZPOPMIN', KEYS[1]) end
        redis.call('ZADD', KEYS[1], now, ARGV[1])
        return redis.call('EXPIRE', KEYS[1], 60)""",
    "unlock": "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
}

LIBRARY = """#!lua name=wide
redis.register_function('count', function(keys, args)
  local count = redis.call('INCRBY', keys[1], args[1])
  if count == tonumber(args[1]) then redis.call('EXPIRE', keys[1], 60) end
  return count
end)"""
