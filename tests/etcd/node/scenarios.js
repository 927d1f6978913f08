// Runs the client etcd3 against the addresses in the arguments, and prints one line per scenario.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

const HANDOVERS = 20;
const PATIENCE_MS = 30_000;
const hosts = process.argv.slice(2);
const connect = (n = 0) =>
  new Etcd3({ hosts: hosts[n % hosts.length], grpcOptions: { 'grpc.enable_http_proxy': 0 } });

const scenarios = {
  async 'keys and transactions'(client) {
    await client.put('keys/a').value('1');
    const swapped = await client
      .if('keys/a', 'Value', '==', '1')
      .then(client.put('keys/b').value('2'))
      .commit();
    assert.ok(swapped.succeeded);
    await client.stm().transact(async tx => {
      await tx.put('keys/a').value((await tx.get('keys/b').number()) + 1);
    });
    assert.deepEqual(await client.namespace('keys/').getAll().strings(), { a: '3', b: '2' });
    assert.equal((await client.delete().prefix('keys/')).deleted, '2');
  },

  async 'leases and locks'(client) {
    const lease = client.lease(60);
    await lease.put('leased').value('x');
    assert.equal((await lease.keepaliveOnce()).TTL, '60');
    await lease.revoke();
    assert.equal(await client.get('leased'), null);
    await client.lock('lock').do(() => assert.rejects(client.lock('lock').acquire()));
  },

  // The client sends GOAWAY when its last watch ends, while its other calls are in flight.
  async 'calls go on when the last watch ends'(client) {
    for (let round = 0; round < HANDOVERS; round++) {
      const watcher = await client.watch().key('watched').create();
      const seen = once(watcher, 'put');
      await client.put('watched').value(round);
      assert.equal((await seen)[0].value.toString(), String(round));
      await Promise.all([watcher.cancel(), client.put('beside').value(round)]);
    }
  },

  async 'a waiting candidate is elected at each handover'(client) {
    for (let round = 0; round < HANDOVERS; round++) {
      const clients = [connect(round), connect(round + 1)];
      const name = `boss-${round}`;
      const claims = () => client.getAll().prefix(`election/${name}/`);
      const leader = await clients[0].election(name, 60).campaign('first').wait();
      const waiting = clients[1].election(name, 60).campaign('second');
      const elected = waiting.wait();
      while ((await claims().count()) < 2) {
        await sleep(10);
      }
      await sleep(100); // Usually long enough for the candidate to begin its watch.
      await leader.resign();
      await elected;
      assert.deepEqual(Object.values(await claims().strings()), ['second']);
      await waiting.resign();
      clients.forEach(each => each.close());
    }
  },
};

async function main() {
  let failures = 0;
  for (const [name, run] of Object.entries(scenarios)) {
    const stalled = sleep(PATIENCE_MS).then(() => Promise.reject(new Error('it did not finish')));
    try {
      await Promise.race([run(connect()), stalled]);
      console.log(`ok      ${name}`);
    } catch (error) {
      failures++;
      console.log(`FAILED  ${name}: ${error.message}`);
    }
  }
  process.exit(failures ? 1 : 0);
}

main();
