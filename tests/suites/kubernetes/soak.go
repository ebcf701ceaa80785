package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

// production is the binary of tests/harness/production, which runs each member with network delay and slow fsyncs.
var production = os.Getenv("PRODUCTION")

const (
	soakTime   = 10 * time.Minute
	soakLeases = 1000
)

type tally struct {
	sync.Mutex
	latencies []time.Duration
	failures  []error
}

func (t *tally) record(started time.Time, err error) {
	t.Lock()
	defer t.Unlock()
	t.latencies = append(t.latencies, time.Since(started))
	if err != nil {
		t.failures = append(t.failures, err)
	}
}

// soak restarts every member twice under steady load. No request may fail, no event be missed and no lease be lost.
func soak(bin string) {
	c := newCluster(bin, "soak")
	defer c.stop()
	for n := range soakLeases {
		holdLease(c, fmt.Sprint("/soak/", n))
	}
	var requests tally
	var writers sync.WaitGroup
	until := time.Now().Add(soakTime)
	for _, kind := range []schema.GroupVersionResource{configMaps, secrets} {
		objects := c.kube.Resource(kind).Namespace("default")
		watch := follow(objects, "load=yes", now(objects))
		defer watch.watch.Stop()
		for size := 1000; size <= 20000; size += 1000 {
			name := fmt.Sprint("soak-", size)
			writers.Go(func() { watch.awaits(name, requests.update(objects, kind, name, size, until)) })
		}
	}
	for n := range 6 {
		time.Sleep(soakTime / 8)
		c.Members[n%3].Stop()
		c.Members[n%3].Start()
		c.AwaitReady()
	}
	writers.Wait()
	held, err := c.etcd.Get(background, "/soak/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	must(err)
	slices.Sort(requests.latencies)
	count := len(requests.latencies)
	fmt.Printf("%d requests, %d failed; median %v, p99 %v, maximum %v; %d of %d leases left\n", count, len(requests.failures),
		requests.latencies[count/2], requests.latencies[count*99/100], requests.latencies[count-1], held.Count, soakLeases)
	check(len(requests.failures) == 0 && held.Count == soakLeases, "lost leases or failed requests: %v", requests.failures)
}

func holdLease(c *cluster, key string) {
	lease, err := c.etcd.Grant(background, 10)
	must(err)
	_, err = c.etcd.Put(background, key, "", clientv3.WithLease(lease.ID))
	must(err)
	// The client keeps renewing although the responses are not read.
	_, err = c.etcd.KeepAlive(background, lease.ID)
	must(err)
}

// update counts up in one object, with reads and list pages in between, and returns the last acknowledged number.
func (t *tally) update(objects dynamic.ResourceInterface, kind schema.GroupVersionResource, name string, size int, until time.Time) (last int) {
	object := newObject(kind, name, "load", "yes")
	_, err := objects.Create(background, object, metav1.CreateOptions{})
	must(err)
	for ; time.Now().Before(until); time.Sleep(500 * time.Millisecond) {
		started := time.Now()
		object, err = objects.Get(background, name, metav1.GetOptions{})
		if t.record(started, err); err != nil {
			continue
		}
		setNumber(object, number(object)+1)
		object.Object["data"] = map[string]any{"padding": strings.Repeat("A", size)}
		started = time.Now()
		_, err = objects.Update(background, object, metav1.UpdateOptions{})
		if t.record(started, err); err == nil {
			last = number(object)
		}
		if last%20 == 0 {
			started = time.Now()
			_, err = objects.List(background, metav1.ListOptions{Limit: 10})
			t.record(started, err)
		}
	}
	return last
}
