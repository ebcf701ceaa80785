// Watches through the gateway's WebSocket as pages of browsers do (undici has their WebSocket) and as programs do (ws):
// with a token, over TLS, through a restart of the member. websocket.js ETCD
const assert = require('node:assert');
const fs = require('node:fs');
const { resolve } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const undici = require('undici');
const Ws = require('ws');

const etcd = resolve(process.argv[2]);
const base64 = (text) => Buffer.from(text).toString('base64');
let cluster;

// What a browser would know by itself: which certificate to trust.
let ca, dispatcher;

async function start(client) {
  const flags = ['--auto-tls', `--listen-client-urls=${client}`, `--advertise-client-urls=${client}`];
  await cluster.request('start', { member: 0, binary: etcd, flags });
  await cluster.request('ready', { member: 0 });
  ca = fs.readFileSync(`${cluster.members[0].data_dir}/fixtures/client/cert.pem`);
  dispatcher = new undici.Agent({ connect: { ca } });
}

async function call(url, path, request, token) {
  const headers = token ? { authorization: token } : {};
  const answer = await undici.fetch(`${url}/v3/${path}`, { method: 'POST', body: JSON.stringify(request), headers, dispatcher });
  const json = await answer.json();
  assert.ok(answer.ok, `${path}: ${JSON.stringify(json)}`);
  return json;
}

const root = { name: 'root', password: 'secret' };
const login = async (url) => (await call(url, 'auth/authenticate', root)).token;

const kinds = {
  browser: (url, protocols) => new undici.WebSocket(url, { protocols, dispatcher }),
  ws: (url, protocols) => new Ws(url, protocols, { ca }),
};

// Goes on where it was as often as it is cut off.
async function watch(open, url, seen, codes) {
  for (let next = 1; ; ) {
    const token = await login(url).catch(() => null);
    if (!token) {
      await sleep(50);
      continue;
    }
    const socket = open(`${url.replace('https', 'wss')}/v3/watch`, ['Bearer', token]);
    const request = { create_request: { key: base64('w/'), range_end: base64('w0'), start_revision: next } };
    socket.addEventListener('open', () => socket.send(JSON.stringify(request)));
    socket.addEventListener('message', ({ data }) => {
      const { result } = JSON.parse(data);
      if (!result) return; // the last word, before the end
      if (result.created) codes.push('created');
      for (const { kv } of result.events ?? []) {
        seen.push(Buffer.from(kv.value, 'base64').toString());
        next = Number(kv.mod_revision) + 1;
      }
    });
    socket.addEventListener('error', () => {});
    codes.push(await new Promise((closed) => socket.addEventListener('close', ({ code }) => closed(code))));
  }
}

async function until(what, condition) {
  for (const begun = Date.now(); !condition(); await sleep(20)) assert.ok(Date.now() - begun < 60_000, `waited a minute until ${what()}`);
}

(async () => {
  const { createCluster } = await import('../../../harness/cluster/launcher.mjs');
  cluster = await createCluster({ size: 1 });
  const client = cluster.members[0].client_url.replace('http', 'https');
  await start(client);
  await call(client, 'auth/user/add', root);
  await call(client, 'auth/user/grant', { user: 'root', role: 'root' });
  await call(client, 'auth/enable', {});
  const watchers = Object.entries(kinds).map(([name, open]) => {
    const watcher = { name, seen: [], codes: [] };
    watch(open, client, watcher.seen, watcher.codes);
    return watcher;
  });
  const all = (condition) => until(() => JSON.stringify(watchers), () => watchers.every(condition));
  const put = async (from, to) => {
    const token = await login(client);
    for (let n = from; n < to; n++) await call(client, 'kv/put', { key: base64(`w/${n}`), value: base64(String(n)) }, token);
  };
  await all(({ codes }) => codes.length === 1);
  await put(0, 20);
  await all(({ seen }) => seen.length === 20);
  await cluster.request('stop', { member: 0 });
  await all(({ codes }) => codes.includes(1001));
  await start(client);
  await put(20, 40);
  await all(({ seen }) => seen.length >= 40);
  for (const { name, seen } of watchers) {
    assert.deepEqual(seen, [...Array(40).keys()].map(String));
    console.log('ok', name);
  }
})()
  .then(
    () => 0,
    (error) => (console.error(error), 1),
  )
  .then(async (status) => {
    await cluster?.close();
    process.exit(status);
  });
