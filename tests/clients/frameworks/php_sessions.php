<?php
// PHP's sessions with locking, and phpredis, while the cluster loses a node.
//
//     php_sessions.php SECONDS HOST:PORT
[, $seconds, $addr] = $argv;
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://$addr?timeout=20&read_timeout=20");
ini_set('session.use_cookies', '0');
ini_set('session.cache_limiter', '');
ini_set('redis.session.locking_enabled', '1');
ini_set('redis.session.lock_retries', '-1');
ini_set('redis.session.lock_expire', '30');
$end = microtime(true) + (int) $seconds;

// A write may have an unknown outcome when its node is killed (see rounds.py): the next round begins with another session.
$failed = 0;
function fail(string $reason): void {
    global $failed;
    fwrite(STDERR, $reason . "\n");
    if (++$failed > 4) exit("$reason\n");
}

function connect(string $addr): Redis {
    [$host, $port] = explode(':', $addr);
    $redis = new Redis();
    $redis->connect($host, (int) $port, 20, null, 0, 20);
    return $redis;
}

function one_round(Redis $redis, int $round): void {
    $id = "session$round";
    for ($visit = 1; $visit <= 3; $visit++) {
        session_id($id);
        if (!@session_start()) {
            fail("session $id does not start");
            return;
        }
        $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
        $visits = $_SESSION['visits'];
        if (!$redis->exists("PHPREDIS_SESSION:{$id}_LOCK")) exit("session $id is not locked\n");
        if (!@session_write_close()) {
            fail("session $id was not written");
            return;
        }
        if ($visits !== $visit) exit("visit $visit of $id is counted as $visits\n");
        $_SESSION = [];
    }
    $transaction = $redis->multi()->set("cart-$round", '1')->incr("stock-$round");
    try {
        $replies = $transaction->exec();
    } catch (RedisException $error) {
        // phpredis ignores an error as the reply to EXEC, and waits for the commands' replies until its time-out.
        if (!str_contains((string) $error, 'read error')) throw $error;
        throw new RedisException('UNKNOWN outcome of EXEC');
    }
    if ($replies !== [true, 1]) fail("the transaction answers " . json_encode($replies));
}

$redis = connect($addr);
for ($round = 0; $round === 0 || microtime(true) < $end; $round++) {
    try {
        one_round($redis, $round);
    } catch (RedisException $error) {
        if (!str_starts_with($error->getMessage(), 'UNKNOWN')) throw $error;
        fail($error->getMessage());
        if (session_status() === PHP_SESSION_ACTIVE) session_abort();
        $_SESSION = [];
        $redis = connect($addr);
    }
}
echo "ok\n";
