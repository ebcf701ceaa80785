package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// gap sends 100 puts a second to the followers, and measures the longest time without an acknowledgement in each round.
// Reads, watches, keep-alives and locks run alongside, all with require-leader.
func gap(c *cluster) {
	var gaps []time.Duration
	var puts, others tally
	for round := range *rounds {
		gaps = append(gaps, gapRound(c, round, &puts, &others))
	}
	slices.Sort(gaps)
	percentile := func(p int) int64 { return gaps[(len(gaps)*p+99)/100-1].Milliseconds() }
	fmt.Printf("gap: median %d ms, p99 %d ms, maximum %d ms\n", percentile(50), percentile(99), percentile(100))
	fmt.Printf("puts: %v\nreads, watches, keep-alives and locks: %v\n", &puts, &others)
	check(!*strict || puts.failed()+others.failed() == 0, "requests failed at surviving members")
}

func gapRound(c *cluster, round int, puts, others *tally) (longest time.Duration) {
	leader, _ := c.awaitLeader()
	followers := c.without(leader)
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	session := must(concurrency.NewSession(followers[round%len(followers)].client, concurrency.WithContext(ctx)))
	events := session.Client().Watch(ctx, "gap", clientv3.WithCreatedNotify())
	<-events

	var running sync.WaitGroup
	var mutex sync.Mutex
	var newest int64
	acknowledged := time.Now()
	stop := paced(10*time.Millisecond, &running, func(n int) {
		if n%5 == 0 {
			running.Go(func() {
				others.run(func(ctx context.Context) error { return otherRequest(clientv3.WithRequireLeader(ctx), session, n/5) })
			})
		}
		puts.run(func(ctx context.Context) error {
			response, err := followers[n%len(followers)].client.Put(ctx, "gap", strings.Repeat("v", 256))
			if err == nil {
				mutex.Lock()
				defer mutex.Unlock()
				longest, acknowledged = max(longest, time.Since(acknowledged)), time.Now()
				newest = max(newest, response.Header.Revision)
			}
			return err
		})
	})
	time.Sleep(300 * time.Millisecond)
	heal := c.inject(round, leader)
	injected := time.Now()
	time.Sleep(2700 * time.Millisecond)
	await("writes resume", func() bool {
		mutex.Lock()
		defer mutex.Unlock()
		return acknowledged.Sub(injected) > time.Second
	})
	stop()
	running.Wait()
	others.run(func(ctx context.Context) error { return awaitRevision(ctx, events, newest) })
	heal()
	return longest
}

func otherRequest(ctx context.Context, session *concurrency.Session, n int) (err error) {
	client := session.Client()
	switch n % 4 {
	case 0:
		_, err = client.Get(ctx, "gap")
	case 1:
		_, err = client.KeepAliveOnce(ctx, session.Lease())
	case 2:
		lock := concurrency.NewMutex(session, fmt.Sprint("lock/", n))
		if err = lock.Lock(ctx); err == nil {
			err = lock.Unlock(ctx)
		}
	default:
		// A watcher of its own opens a new stream.
		watcher := clientv3.NewWatcher(client)
		defer watcher.Close()
		created := <-watcher.Watch(ctx, "gap", clientv3.WithCreatedNotify())
		if err = errors.Join(created.Err(), ctx.Err()); err == nil && !created.Created {
			err = errors.New("a watch closed before it was created")
		}
	}
	return err
}

func awaitRevision(ctx context.Context, events clientv3.WatchChan, revision int64) error {
	for {
		select {
		case <-ctx.Done():
			return errors.New("a watch missed events")
		case response, open := <-events:
			if !open || response.Err() != nil {
				return fmt.Errorf("a watch ended: %v", response.Err())
			}
			if n := len(response.Events); n > 0 && response.Events[n-1].Kv.ModRevision >= revision {
				return nil
			}
		}
	}
}
