<?php
// What a program does with PHP's extension memcached: sessions with their defaults, and each method in both
// protocols. It writes through the first node and reads through the last.
//
//     with_php_memcached.php HOST:PORT...

function expect(string $what, $found, $wanted): void
{
    if ($found !== $wanted) {
        fwrite(STDERR, "$what: " . var_export($found, true) . ", not " . var_export($wanted, true) . "\n");
        exit(1);
    }
}

function connect(string $address, bool $binary): Memcached
{
    $client = new Memcached();
    $client->setOption(Memcached::OPT_BINARY_PROTOCOL, $binary);
    $client->setOption(Memcached::OPT_POLL_TIMEOUT, 20000);
    [$host, $port] = explode(':', $address);
    $client->addServer($host, (int) $port);
    return $client;
}

$addresses = array_slice($argv, 1);
ini_set('session.save_handler', 'memcached');
ini_set('session.use_cookies', '0');
foreach ([...$addresses, ...$addresses] as $visits => $address) {
    session_save_path($address);
    session_id('visitor');
    expect('session_start', session_start(), true);
    expect('session', $_SESSION['visits'] ?? 0, $visits);
    $_SESSION['visits'] = $visits + 1;
    expect('session_write_close', session_write_close(), true);
}
expect('session_destroy', session_start() && session_destroy(), true);

foreach ([false, true] as $binary) {
    $client = connect($addresses[0], $binary);
    $other = connect(end($addresses), $binary);
    $client->setOption(Memcached::OPT_COMPRESSION, false);
    expect('flush', $client->flush(), true);
    expect('set', $client->set('k', ['a' => 1]), true);
    expect('get', $other->get('k'), ['a' => 1]);
    expect('add', $client->add('k', 'no'), false);
    expect('replace', $client->replace('k', 'v'), true);
    expect('append and prepend', $client->append('k', '+') && $client->prepend('k', '-'), true);
    $read = $other->get('k', null, Memcached::GET_EXTENDED);
    expect('get with cas', $read['value'], '-v+');
    expect('cas', $client->cas($read['cas'], 'k', 'w'), true);
    expect('cas again', $client->cas($read['cas'], 'k', 'x'), false);
    $many = array_combine(array_map(fn ($number) => "n$number", range(1, 700)), range(1, 700));
    expect('setMulti', $client->setMulti($many, 100), true);
    expect('getMulti', $other->getMulti([...array_keys($many), 'none']), $many);
    expect('increment', $client->increment('n5', 7), 12);
    expect('decrement', $client->decrement('n5', 20), 0);
    expect('increment of none', $client->increment('none'), false);
    expect('touch', [$client->touch('k', 100), $client->touch('none', 100)], [true, false]);
    expect('delete', [$client->delete('k'), $client->delete('k')], [true, false]);
    expect('getStats', current($client->getStats())['curr_items'], 700);
    expect('getStats of slabs', current($client->getStats('slabs'))['1:used_chunks'], 700);
    expect('getVersion', current($client->getVersion()), '1.6.18');
    if ($binary) {
        expect('increment with a first value', $client->increment('first', 1, 40, 100), 40);
    } else {
        expect('getAllKeys', array_diff(array_keys($many), $client->getAllKeys()), []);
    }
}
echo "ok\n";
