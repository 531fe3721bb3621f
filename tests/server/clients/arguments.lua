-- For `larder cli --eval`: returns the keys and the other arguments.
return {KEYS, ARGV}
