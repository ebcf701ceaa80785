// The lab's client for Node's etcd3. tests/lab/src/clients/library.rs describes the protocol.
//
// The library cannot require a leader. Its watches always ask for progress notifications, so a response without events is expected.
const { once } = require('node:events');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');
const { ConnectionPool } = require('etcd3/lib/connection-pool');

const TIMEOUT_MS = 5000;
const LEASE_SECONDS = 10;
const VALUE = 'x'.repeat(2000);

class Session {
  constructor(name, endpoints) {
    this.name = name;
    // Each attempt has its own deadline. With a shared one, the retries of one call would open the circuit breakers of all hosts.
    const defaultCallOptions = ({ isStream }) => (isStream ? {} : { deadline: Date.now() + TIMEOUT_MS });
    this.client = new Etcd3({ hosts: endpoints.reverse(), defaultCallOptions });
  }

  report(...words) {
    console.log([this.name, ...words].join(' ').replaceAll('\n', ' '));
  }

  // The library picks a random host for each stream. In its deterministic order it picks the last, which is the faulty member.
  async open() {
    ConnectionPool.deterministicOrder = true;
    try {
      await this.watch('plain', 'tick');
      await this.watch('quiet', 'quiet');
      await this.observe();
      await this.keepLease();
      this.report('opened');
    } catch (error) {
      this.report('opened', error);
    }
    ConnectionPool.deterministicOrder = false;
  }

  async watch(stream, key) {
    this.report('stream', stream, key);
    const watcher = await this.client.watch().key(key).create();
    watcher.on('put', (kv) => this.report('event', stream, kv.version));
    watcher.on('error', (error) => this.report('ended', stream, error));
    watcher.on('end', () => this.report('ended', stream, 'end'));
  }

  async observe() {
    this.report('stream', 'observer', 'election');
    const observer = await this.client.election('e').observe();
    observer.on('change', (value) => value && this.report('event', 'observer', value));
    observer.on('error', (error) => this.report('ended', 'observer', error));
  }

  async keepLease() {
    const lease = this.client.lease(LEASE_SECONDS);
    const [id] = await Promise.all([lease.grant(), once(lease, 'keepaliveEstablished')]);
    lease.on('lost', () => this.report('lost', id));
    this.report('lease', id);
  }

  async call(method, number) {
    const request = method === 'put' ? this.client.put('load').value(VALUE) : this.client.get('load');
    try {
      this.report('done', number, await Promise.race([request.exec().then(() => ''), sleep(TIMEOUT_MS, 'timed out')]));
    } catch (error) {
      this.report('done', number, error);
    }
  }
}

const sessions = new Map();
// Sessions open one after the other, because the order of hosts is a global setting.
let opening = Promise.resolve();

readline.createInterface({ input: process.stdin }).on('close', () => process.exit()).on('line', (line) => {
  const [name, command, ...args] = line.split(' ');
  if (command === 'open') {
    const session = new Session(name, args[1].split(','));
    sessions.set(name, session);
    opening = opening.then(() => session.open());
  } else {
    sessions.get(name).call(command, args[0]);
  }
});

// The library throws from some of its own callbacks. A stream that dies of this is counted, because it misses the last event.
process.on('uncaughtException', (error) => console.error(error));
