-- The part of the sandbox that must be Lua: functions that call other functions and handle their errors, and loops
-- that the hook must see. It gets all that it needs as arguments, and uses no globals: Lua's own globals, the hidden
-- functions, the backing tables, and the four tables that it fills. Scripts must get none of these from it.
local raw, hidden, backing, globals, strings, tables, coroutines = ...

local error, getmetatable, next, rawget, rawset = raw.error, raw.getmetatable, raw.next, raw.rawget, raw.rawset
local select, tonumber, type, raw_pcall, raw_unpack = raw.select, raw.tonumber, raw.type, raw.pcall, raw.unpack
local concat, raw_insert, raw_sort = raw.table.concat, raw.table.insert, raw.table.sort
local modf, sub, raw_coroutine, raw_resume = raw.math.modf, raw.string.sub, raw.coroutine, raw.coroutine.resume
local caught_text, caught_value, fail = hidden.caught_text, hidden.caught_value, hidden.fail
local checkpoint, before_coroutine, next_match = hidden.checkpoint, hidden.before_coroutine, hidden.next_match
local gsub_text, gsub_arguments, gmatch_arguments = hidden.gsub_text, hidden.gsub_arguments, hidden.gmatch_arguments
local loadstring = globals.loadstring

-- Raises the error for an argument of the wrong type. The dots are all arguments of the function `name`.
local function bad_type(name, position, expected, ...)
  local got = select('#', ...) < position and 'no value' or type((select(position, ...)))
  fail('bad argument #' .. position .. " to '" .. name .. "' (" .. expected .. ' expected, got ' .. got .. ')')
end

-- pcall returns the text of an error table. After a stop, caught_text raises the error again.
local function after_pcall(ok, ...)
  if ok then return ok, ... end
  return false, caught_text((...))
end

local function after_resume(ok, ...)
  if ok then return ok, ... end
  return false, caught_value((...))
end

function globals.pcall(f, ...)
  return after_pcall(raw_pcall(f, ...))
end

-- The handler runs after the stack is unwound. Lua would call it at the place of the error, where the hook may be off.
local function after_xpcall(handler, ok, ...)
  if ok then return ok, ... end
  local is_handled, result = raw_pcall(handler, caught_value((...)))
  if is_handled then return false, result end
  caught_value(result)
  return false, 'error in error handling'
end

function globals.xpcall(f, ...)
  if select('#', ...) == 0 then
    fail("bad argument #2 to 'xpcall' (value expected)")
  end
  return after_xpcall((...), raw_pcall(f))
end

function coroutines.resume(...)
  return after_resume(raw_resume(...))
end

-- Each coroutine counts its own instructions, so many short ones would never reach the hook. Therefore a coroutine makes a
-- checkpoint whenever it gets or passes on the control.
local function checked(...)
  checkpoint()
  return ...
end

local function coroutine_body(name, f)
  if type(f) ~= 'function' then
    fail("bad argument #1 to '" .. name .. "' (Lua function expected)")
  end
  before_coroutine()
  return function(...) return checked(f(checked(...))) end
end

function coroutines.create(f)
  return raw_coroutine.create(coroutine_body('create', f))
end

function coroutines.wrap(f)
  return raw_coroutine.wrap(coroutine_body('wrap', f))
end

function coroutines.yield(...)
  return checked(raw_coroutine.yield(checked(...)))
end

-- Sets t[at] to t[at + step] from first to last, without metamethods.
local function shift(t, first, last, step)
  if getmetatable(t) == nil then
    for at = first, last, step do t[at] = t[at + step] end
  else
    for at = first, last, step do rawset(t, at, rawget(t, at + step)) end
  end
end

-- C has 32 bits for a position.
local int_max = 2147483647

function tables.insert(t, ...)
  if type(t) ~= 'table' then bad_type('insert', 1, 'table', t) end
  if backing[t] then
    error('Attempt to modify a readonly table', 0)
  end
  local count = select('#', ...)
  if count == 1 then
    return raw_insert(t, (...))
  elseif count ~= 2 then
    fail("wrong number of arguments to 'insert'")
  end
  local place, value = ...
  place = modf(tonumber(place) or bad_type('insert', 2, 'number', t, ...))
  if not (place >= -int_max and place <= int_max) then
    fail("bad argument #2 to 'insert' (position out of bounds)")
  end
  shift(t, #t + 1, place + 1, -1)
  rawset(t, place, value)
end

function tables.remove(...)
  local t, place = ...
  if type(t) ~= 'table' then bad_type('remove', 1, 'table', ...) end
  local last = #t
  place = place == nil and last or modf(tonumber(place) or bad_type('remove', 2, 'number', ...))
  if not (place >= 1 and place <= last) then return end
  local value = rawget(t, place)
  if place < last then shift(t, place, last - 1, 1) end
  rawset(t, last, nil)
  return value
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

-- table.sort runs in C, for quadratic time at worst. A comparison in Lua lets the hook interrupt it.
-- So C gets only a few elements, and only short strings.
local sorted_in_c, compared_in_c = 16, 1024

local function less(a, b) return a < b end

function tables.sort(...)
  local t, order = ...
  if type(t) ~= 'table' then bad_type('sort', 1, 'table', ...) end
  if order ~= nil then
    if type(order) ~= 'function' then bad_type('sort', 2, 'function', ...) end
    return raw_sort(t, function(a, b) return order(a, b) end)
  end
  if #t > sorted_in_c then return raw_sort(t, less) end
  for at = 1, #t do
    local value = rawget(t, at)
    if type(value) == 'string' and #value > compared_in_c then return raw_sort(t, less) end
  end
  checkpoint()
  return raw_sort(t)
end

-- A call has room for 8,000 arguments and results. C counts them in 32 bits and would miss an overflow.
local room = 8000

-- Converts a position as C does: it drops the fraction, and keeps the lowest 32 of 64 bits.
local function to_int(number)
  if not (number > -2^63 and number < 2^63) then return 0 end
  local bits = modf(number) % 2^32
  return bits > int_max and bits - 2^32 or bits
end

function globals.unpack(t, i, j)
  if type(t) ~= 'table' then bad_type('unpack', 1, 'table', t) end
  if i == nil and j == nil then
    if #t >= room then fail('too many results to unpack') end
    return raw_unpack(t)
  end
  local first, last = tonumber(i == nil and 1 or i), tonumber(j == nil and #t or j)
  if not first or not last then bad_type('unpack', first and 3 or 2, 'number', t, i, j) end
  first, last = to_int(first), to_int(last)
  if first > last then return end
  if last - first >= room - 3 then fail('too many results to unpack') end
  if first >= -int_max and last < int_max then return raw_unpack(t, first, last) end
  -- The loop in C would overflow at the ends of its integers.
  local moved = {}
  for at = first, last do moved[at - first + 1] = rawget(t, at) end
  return raw_unpack(moved, 1, last - first + 1)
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
  if not ok then return nil, caught_value(source) end
  return loadstring(source, name or '=(load)')
end

-- The search continues one byte behind an empty match.
local function behind(start, finish)
  return finish > start and finish or finish + 1
end

function strings.gmatch(...)
  local subject, pattern = gmatch_arguments(...)
  local from = 0
  local function captures(start, finish, ...)
    from = start and behind(start, finish) or #subject + 1
    return ...
  end
  return function() return captures(next_match(subject, pattern, from, false)) end
end

strings.gfind = strings.gmatch

-- gsub joins this many parts of its result at a time, because a table needs 16 bytes for each.
local parts_max = 1024

-- gsub with a function or table as the replacement. Errors of the function pass through unchanged.
function strings.gsub(s, p, r, ...)
  local is_function = type(r) == 'function'
  if not is_function and type(r) ~= 'table' then
    return gsub_text(s, p, r, ...)
  end
  local subject, pattern, replaced_max = gsub_arguments(s, p, r, ...)
  local joined, parts, count, copied, from, replaced = {}, {}, 0, 0, 0, 0
  local function replace(start, finish, ...)
    if not start then return false end
    from = behind(start, finish)
    local made
    if is_function then made = r(...) else made = r[(...)] end
    if not made then return true end
    if type(made) ~= 'string' and type(made) ~= 'number' then
      fail('invalid replacement value (a ' .. type(made) .. ')')
    end
    parts[count + 1], parts[count + 2] = sub(subject, copied + 1, start), made
    count, copied = count + 2, finish
    if count == parts_max then
      joined[#joined + 1], count = concat(parts), 0
    end
    return true
  end
  while replaced < replaced_max and replace(next_match(subject, pattern, from, true)) do
    replaced = replaced + 1
  end
  parts[count + 1] = sub(subject, copied + 1)
  joined[#joined + 1] = concat(parts, '', 1, count + 1)
  return concat(joined), replaced
end

-- Lists the keys of a table and, with with_values, the values: the elements of a map or set reply.
local function flatten(t, with_values)
  local row, count = {}, 0
  for k, v in next, t do
    count = count + 1
    row[count] = k
    if with_values then
      count = count + 1
      row[count] = v
    end
  end
  return row, count
end

return flatten
