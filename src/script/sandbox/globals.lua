-- Completes the globals with Lua's own functions, and makes all that scripts see read-only. Returns the globals as scripts
-- see them. Only this file and the prelude have Lua's own globals. Scripts must get none of the arguments from them.
local hidden, globals, loading_globals = ...

local fail, backing, iterators, read_only = hidden.fail, hidden.backing, hidden.iterators, hidden.read_only
local next, type = next, type

local function copy(from, into, names)
  for name in names:gmatch('%S+') do into[name] = from[name] end
end

copy(_G, globals, '_VERSION assert error getmetatable ipairs next rawequal select type')
copy(string, globals.string, 'byte dump len sub')
copy(table, globals.table, 'getn maxn setn')
copy(math, globals.math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 mod modf
  pi pow rad sin sinh sqrt tan tanh]])
copy(coroutine, globals.coroutine, 'running status')

local function refuse_write()
  fail(read_only)
end

local function refuse_missing(_, name)
  if type(name) ~= 'string' and type(name) ~= 'number' then name = '' end
  fail("Script attempted to access nonexistent global variable '" .. name .. "'")
end

-- Returns the front table of t. `shown` is what getmetatable returns for it.
local function protect(t, shown)
  local front = setmetatable({}, {__index = t, __newindex = refuse_write, __metatable = shown or false})
  backing[front] = t
  iterators[front] = function(_, key) return next(t, key) end
  return front
end

local function strict(t)
  return setmetatable(t, {__index = refuse_missing})
end

-- A loading library has only these members of `redis`, beside register_function.
for name, api in pairs(loading_globals) do
  copy(globals.redis, api, 'log LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM')
  loading_globals[name] = protect(strict(api))
end
strict(loading_globals)

local methods = globals.string
for name, library in pairs(globals) do
  if type(library) == 'table' then globals[name] = protect(library) end
end
-- Valkey's name for the same table.
globals.server = globals.redis

local of_strings = getmetatable('')
of_strings.__index, of_strings.__metatable = methods, protect({__index = globals.string})

globals._G = protect(strict(globals), protect({__index = refuse_missing}))
return globals._G
