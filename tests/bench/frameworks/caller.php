<?php
// One process of an application with Laravel. `run` describes the protocol.

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;

error_reporting(E_ALL & ~E_DEPRECATED);
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Container/autoload.php';
require 'Illuminate/Redis/autoload.php';

function connect(string $port): Repository
{
    $redis = new RedisManager(new Container(), 'phpredis', ['default' => ['host' => '127.0.0.1', 'port' => $port]]);
    return new Repository(new RedisStore($redis));
}

function load(): string
{
    echo "load\n";
    return trim(fgets(STDIN));
}

$caches = [];
while ($request = fgets(STDIN)) {
    [$port, $ttl, $key] = explode(' ', trim($request));
    $caches[$port] ??= connect($port);
    echo $caches[$port]->remember($key, (int) $ttl, load(...)), "\n";
}
