<?php
// Settings of a MediaWiki with all its caches in Redis. The folder WIKI_INSTALLED has the output of its installer.

require getenv('WIKI_INSTALLED') . '/LocalSettings.php';

$wgObjectCaches['redis'] = ['class' => 'RedisBagOStuff', 'servers' => ['127.0.0.1:' . getenv('REDIS_PORT')]];
// The default is one second.
if ($seconds = (int)getenv('WIKI_TIMEOUT')) {
    $wgObjectCaches['redis'] += ['connectTimeout' => $seconds, 'readTimeout' => $seconds];
}
$wgMainCacheType = $wgSessionCacheType = $wgParserCacheType = $wgMessageCacheType = $wgMainStash = $wgChronologyProtectorStash = 'redis';
// All anonymous editors of the tests have one address.
unset($wgRateLimits['edit']['ip'], $wgRateLimits['edit']['newbie']);
