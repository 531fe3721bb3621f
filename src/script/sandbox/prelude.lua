-- The functions of the sandbox that are written in Lua: those that catch errors or switch coroutines, and loops that the
-- hook must see. They use Lua's own globals only through the variables here.
local hidden, globals = ...

local error, next, rawget, select, type, raw_pcall = error, next, rawget, select, type, pcall
local concat, raw_sort, raw_coroutine, raw_resume = table.concat, table.sort, coroutine, coroutine.resume
local fail, caught, switched = hidden.fail, hidden.caught, hidden.switched
local is_c_function, sort_plain, loadstring = hidden.is_c_function, hidden.sort, globals.loadstring

local tables, coroutines = globals.table, {}
globals.coroutine = coroutines

-- Raises the error for an argument of the wrong type. The dots are all arguments of the function `name`.
local function bad_type(name, position, expected, ...)
  local got = select('#', ...) < position and 'no value' or type((select(position, ...)))
  fail('bad argument #' .. position .. " to '" .. name .. "' (" .. expected .. ' expected, got ' .. got .. ')')
end

-- pcall returns the text of an error table. After a stop, `caught` raises the error again.
local function after_pcall(ok, ...)
  if ok then return ok, ... end

  local value = caught((...))
  local text = type(value) == 'table' and rawget(value, 'err')
  if type(text) == 'string' or type(text) == 'number' then return false, text end
  return false, value
end

function globals.pcall(f, ...)
  return after_pcall(raw_pcall(f, ...))
end

-- The handler runs after the stack is unwound. Lua would call it at the place of the error, where the hook may be off.
local function after_xpcall(handler, ok, ...)
  if ok then return ok, ... end

  local is_handled, result = raw_pcall(handler, caught((...)))
  if is_handled then return false, result end
  caught(result)
  return false, 'error in error handling'
end

function globals.xpcall(f, ...)
  if select('#', ...) == 0 then
    fail("bad argument #2 to 'xpcall' (value expected)")
  end
  return after_xpcall((...), raw_pcall(f))
end

local function after_resume(ok, ...)
  if ok then return ok, ... end
  return false, caught((...))
end

function coroutines.resume(...)
  return after_resume(raw_resume(...))
end

local function switching(...)
  switched()
  return ...
end

local function coroutine_body(name, f)
  if type(f) ~= 'function' then
    fail("bad argument #1 to '" .. name .. "' (Lua function expected)")
  end
  return function(...) return switching(f(switching(...))) end
end

function coroutines.create(f)
  return raw_coroutine.create(coroutine_body('create', f))
end

function coroutines.wrap(f)
  return raw_coroutine.wrap(coroutine_body('wrap', f))
end

function coroutines.yield(...)
  return switching(raw_coroutine.yield(switching(...)))
end

-- In C, these loops would pass no hook if they call a C function.
local function check_loop(name, ...)
  local t, f = ...
  if type(t) ~= 'table' then bad_type(name, 1, 'table', ...) end
  if type(f) ~= 'function' then bad_type(name, 2, 'function', ...) end
  return t, f
end

function tables.foreach(...)
  local t, f = check_loop('foreach', ...)
  for key, value in next, t do
    local result = f(key, value)
    if result ~= nil then return result end
  end
end

function tables.foreachi(...)
  local t, f = check_loop('foreachi', ...)
  for at = 1, #t do
    local result = f(at, rawget(t, at))
    if result ~= nil then return result end
  end
end

local function less(a, b) return a < b end

-- Lua's sort runs in C, for quadratic time at worst. A comparison in Lua lets the hook interrupt it.
function tables.sort(...)
  local t, order = ...
  if type(t) ~= 'table' then bad_type('sort', 1, 'table', ...) end
  if order == nil then
    local is_unsorted = sort_plain(t)
    if is_unsorted then raw_sort(t, less) end
    return
  end

  if type(order) ~= 'function' then bad_type('sort', 2, 'function', ...) end
  raw_sort(t, is_c_function(order) and function(a, b) return order(a, b) end or order)
end

-- Joins the pieces of a chunk that a function supplies.
local function pieces(f)
  local parts, count = {}, 0
  while true do
    local piece = f()
    if piece == nil or piece == '' then return concat(parts) end
    if type(piece) ~= 'string' and type(piece) ~= 'number' then
      error('reader function must return a string', 0)
    end
    count = count + 1
    parts[count] = piece
  end
end

function globals.load(...)
  local f, name = ...
  if type(f) ~= 'function' then bad_type('load', 1, 'function', ...) end

  local ok, source = raw_pcall(pieces, f)
  if not ok then return nil, caught(source) end
  return loadstring(source, name or '=(load)')
end
