<?php
// Settings of a MediaWiki with all its caches in Redis. The folder WIKI_INSTALLED has the output of its installer.

require getenv('WIKI_INSTALLED') . '/LocalSettings.php';

$wgObjectCaches['redis'] = ['class' => 'RedisBagOStuff', 'servers' => ['127.0.0.1:6379'], 'connectTimeout' => 60, 'readTimeout' => 60];
$wgMainCacheType = $wgSessionCacheType = $wgParserCacheType = $wgMessageCacheType = $wgMainStash = $wgChronologyProtectorStash = 'redis';
