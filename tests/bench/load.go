package main

import (
	"context"
	"crypto/rand"
	"fmt"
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
func atRate[R int | float64](rate R, duration time.Duration, proceed func() bool, request func(n int, due time.Time)) {
	var workers sync.WaitGroup
	start, jobs := time.Now(), make(chan int)
	due := func(n int) time.Time {
		return start.Add(time.Duration(float64(n) / float64(rate) * float64(time.Second)))
	}
	for n := 0; n < int(duration.Seconds()*float64(rate)); n++ {
		for time.Until(due(n)) > 0 && proceed() {
			time.Sleep(min(time.Until(due(n)), 100*time.Millisecond))
		}
		if !proceed() {
			break
		}
		select {
		case jobs <- n:
		default:
			// A worker stays for further requests, because growing a new goroutine's stack costs a tenth of a gRPC call.
			workers.Go(func() {
				for job, isOpen := n, true; isOpen; job, isOpen = <-jobs {
					request(job, due(job))
				}
			})
		}
	}
	close(jobs)
	workers.Wait()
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

// A cache follows a prefix as the API server's watch cache does.
type cache struct {
	client   *clientv3.Client
	prefix   string
	mutex    sync.Mutex
	changed  *sync.Cond
	revision int64
	hasEnded bool
	waiters  atomic.Int64
}

// watch counts the events under a prefix, and checks that no version of a key is skipped or repeated.
func watch(client *clientv3.Client, prefix string, count *atomic.Int64, options ...clientv3.OpOption) *cache {
	versions := map[string]int64{}
	return follow(client, prefix, must(client.Get(background, prefix)).Header.Revision, func(events []*clientv3.Event) {
		for _, event := range events {
			key, version := string(event.Kv.Key), event.Kv.Version
			check(versions[key] == 0 || versions[key]+1 == version, "a watch saw %s go from version %d to %d", key, versions[key], version)
			versions[key] = version
		}
		count.Add(int64(len(events)))
	}, options...)
}

// follow visits the events after a revision. Like the API server, it has a stream per resource, and requests progress every 100 ms
// while a read waits.
func follow(client *clientv3.Client, prefix string, after int64, visit func([]*clientv3.Event), options ...clientv3.OpOption) *cache {
	c := &cache{client: client, prefix: prefix, revision: after}
	c.changed = sync.NewCond(&c.mutex)
	watcher := clientv3.NewWatcher(client)
	responses := watcher.Watch(client.Ctx(), prefix, append(options, clientv3.WithPrefix(), clientv3.WithRev(after+1), clientv3.WithCreatedNotify())...)
	check((<-responses).Created, "cannot watch %s", prefix)
	advance := func(revision int64, hasEnded bool) {
		c.mutex.Lock()
		c.revision, c.hasEnded = max(c.revision, revision), hasEnded
		c.mutex.Unlock()
		c.changed.Broadcast()
	}
	go func() {
		defer advance(0, true)
		for response := range responses {
			// A watch that has fallen behind a compaction ends, which its readers report.
			check(!response.Canceled || response.CompactRevision > 0 || client.Ctx().Err() != nil, "the watch of %s was cancelled: %v", prefix, response.Err())
			visit(response.Events)
			if len(response.Events) > 0 {
				advance(response.Events[len(response.Events)-1].Kv.ModRevision, false)
			} else if response.IsProgressNotify() {
				advance(response.Header.Revision, false)
			}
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
func (c *cache) get() error {
	response, err := c.client.Get(background, c.prefix, clientv3.WithLimit(1))
	if err != nil {
		return err
	}
	c.waiters.Add(1)
	defer c.waiters.Add(-1)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for c.revision < response.Header.Revision {
		if c.hasEnded {
			return fmt.Errorf("the watch of %s has ended", c.prefix)
		}
		c.changed.Wait()
	}
	return nil
}

// A compactor compacts to the revision of its previous call, as the API server does every five minutes.
type compactor struct{ next atomic.Int64 }

func (c *compactor) compact(client *clientv3.Client, options ...clientv3.CompactOption) error {
	current, err := client.Get(background, "compact_rev_key")
	if err != nil {
		return err
	}
	if revision := c.next.Swap(current.Header.Revision); revision > 0 {
		_, err = client.Compact(background, revision, options...)
	}
	return err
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
