# One process of an application with Rails. `run` describes the protocol.
require "logger"
require "active_support"
require "active_support/cache"
require "active_support/core_ext"

$stdout.sync = true
# Rails would take an error for a miss.
on_error = ->(exception:, **) { raise exception }
caches = Hash.new do |known, port|
  known[port] = ActiveSupport::Cache.lookup_store(:redis_cache_store, url: "redis://127.0.0.1:#{port}", error_handler: on_error)
end
while (request = $stdin.gets)
  port, ttl, key = request.split
  value = caches[port].fetch(key, expires_in: ttl.to_i) do
    puts "load"
    $stdin.gets.chomp
  end
  puts value
end
