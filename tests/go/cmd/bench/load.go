package main

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var noise = func() string {
	random := make([]byte, 20_000)
	rand.Read(random)
	return string(random)
}()

type latencies struct {
	sync.Mutex
	milliseconds []float64
}

func (l *latencies) since(start time.Time) {
	took := time.Since(start).Seconds() * 1e3
	l.Lock()
	defer l.Unlock()
	l.milliseconds = append(l.milliseconds, took)
}

// atRate starts requests on schedule, whether or not earlier ones have finished, until the time is up or proceed returns false.
func atRate(rate int, duration time.Duration, proceed func() bool, request func(n int, due time.Time)) {
	var requests sync.WaitGroup
	start := time.Now()
	for n := 0; n < int(duration.Seconds()*float64(rate)) && proceed(); n++ {
		due := start.Add(time.Duration(n) * time.Second / time.Duration(rate))
		time.Sleep(time.Until(due))
		requests.Go(func() { request(n, due) })
	}
	requests.Wait()
}

func concurrently(workers, jobs int, job func(n int)) {
	var next atomic.Int64
	var all sync.WaitGroup
	for range workers {
		all.Go(func() {
			for n := int(next.Add(1)) - 1; n < jobs; n = int(next.Add(1)) - 1 {
				job(n)
			}
		})
	}
	all.Wait()
}

// An object is updated as by the API server: only if it is unchanged since the last update.
type object struct {
	sync.Mutex
	key      string
	revision atomic.Int64
}

func (o *object) update(client *clientv3.Client, size int, options ...clientv3.OpOption) error {
	return o.set(client, noise[:size], options...)
}

func (o *object) set(client *clientv3.Client, value string, options ...clientv3.OpOption) error {
	o.Lock()
	defer o.Unlock()
	known := o.revision.Load()
	response, err := client.Txn(background).If(clientv3.Compare(clientv3.ModRevision(o.key), "=", known)).
		Then(clientv3.OpPut(o.key, value, options...)).Else(clientv3.OpGet(o.key)).Commit()
	if err != nil {
		return err
	}
	check(response.Succeeded, "%s is not at revision %d", o.key, known)
	check(response.Header.Revision > known, "%s went from revision %d to %d", o.key, known, response.Header.Revision)
	o.revision.Store(response.Header.Revision)
	return nil
}

// A cache follows a prefix as the API server's watch cache does.
type cache struct {
	client   *clientv3.Client
	prefix   string
	mutex    sync.Mutex
	changed  *sync.Cond
	revision int64
	waiters  atomic.Int64
}

// watch counts the events under a prefix, and checks that no version of a key is skipped or repeated. Like the API server, it has a
// stream per resource, and requests progress every 100 ms while a read waits.
func watch(client *clientv3.Client, prefix string, events *atomic.Int64, options ...clientv3.OpOption) *cache {
	// A linearizable read first, or a lagging member would also send the events of earlier writes.
	c := &cache{client: client, prefix: prefix, revision: must(client.Get(background, prefix)).Header.Revision}
	c.changed = sync.NewCond(&c.mutex)
	watcher := clientv3.NewWatcher(client)
	responses := watcher.Watch(client.Ctx(), prefix, append(options, clientv3.WithPrefix(), clientv3.WithCreatedNotify())...)
	check((<-responses).Created, "cannot watch %s", prefix)
	go func() {
		versions := map[string]int64{}
		for response := range responses {
			check(!response.Canceled || client.Ctx().Err() != nil, "the watch of %s was cancelled: %v", prefix, response.Err())
			revision := response.Header.Revision
			for _, event := range response.Events {
				key, version := string(event.Kv.Key), event.Kv.Version
				check(versions[key] == 0 || versions[key]+1 == version, "a watch saw %s go from version %d to %d", key, versions[key], version)
				versions[key], revision = version, event.Kv.ModRevision
			}
			events.Add(int64(len(response.Events)))
			c.mutex.Lock()
			c.revision = max(c.revision, revision)
			c.mutex.Unlock()
			c.changed.Broadcast()
		}
	}()
	go func() {
		for ; client.Ctx().Err() == nil; time.Sleep(100 * time.Millisecond) {
			if c.waiters.Load() > 0 {
				// A request that fails is repeated.
				_ = watcher.RequestProgress(client.Ctx())
			}
		}
	}()
	return c
}

// get is a consistent read from the cache: it asks etcd for the revision, and waits until the watch has reached it.
func (c *cache) get() {
	revision := must(c.client.Get(background, c.prefix, clientv3.WithLimit(1))).Header.Revision
	c.waiters.Add(1)
	defer c.waiters.Add(-1)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for c.revision < revision {
		c.changed.Wait()
	}
}

// A compactor compacts to the revision of its previous call, as the API server does every five minutes.
type compactor struct{ next atomic.Int64 }

func (c *compactor) compact(client *clientv3.Client) {
	current := must(client.Get(background, "compact_rev_key")).Header.Revision
	if revision := c.next.Swap(current); revision > 0 {
		must(client.Compact(background, revision))
	}
}

// every calls the step repeatedly, never twice at once, until stop is called. It calls it at least once.
func every(interval time.Duration, step func(n int)) (stop func()) {
	stopped, cancel := context.WithCancel(background)
	var running sync.WaitGroup
	running.Go(func() {
		for n := 0; n == 0 || stopped.Err() == nil; n++ {
			next := time.After(interval)
			step(n)
			select {
			case <-next:
			case <-stopped.Done():
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// sendAll sends in the background, because flow control blocks it until the caller reads responses. Recv reports a failed stream.
// The returned channel closes when the stream may be used for sending again.
func sendAll[R any](stream interface{ Send(R) error }, count int, request func(n int) R) <-chan struct{} {
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for n := 0; n < count && stream.Send(request(n)) == nil; n++ {
		}
	}()
	return sent
}
