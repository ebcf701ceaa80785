package main

import (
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
	revision int64
}

func (o *object) update(client *clientv3.Client, size int, options ...clientv3.OpOption) error {
	o.Lock()
	defer o.Unlock()
	response, err := client.Txn(background).If(clientv3.Compare(clientv3.ModRevision(o.key), "=", o.revision)).
		Then(clientv3.OpPut(o.key, noise[:size], options...)).Else(clientv3.OpGet(o.key)).Commit()
	if err != nil {
		return err
	}
	check(response.Succeeded, "%s is not at revision %d", o.key, o.revision)
	o.revision = response.Header.Revision
	return nil
}

// watch counts the events under a prefix. Like the API server, it has a stream per resource and asks for previous values.
func watch(client *clientv3.Client, prefix string, events *atomic.Int64) {
	// A linearizable read first, or a lagging member would also send the events of earlier writes.
	must(client.Get(background, prefix))
	responses := clientv3.NewWatcher(client).Watch(client.Ctx(), prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	check((<-responses).Created, "cannot watch %s", prefix)
	go func() {
		for response := range responses {
			events.Add(int64(len(response.Events)))
		}
	}()
}

// A compactor compacts to the revision of its previous call, as the API server does every five minutes.
type compactor struct{ next atomic.Int64 }

func (c *compactor) compact(client *clientv3.Client) {
	current := must(client.Get(background, "compact_rev_key")).Header.Revision
	if revision := c.next.Swap(current); revision > 0 {
		must(client.Compact(background, revision))
	}
}
