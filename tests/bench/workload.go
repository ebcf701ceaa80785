package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The shape of a Kubernetes cluster's writes. The scenario calibrate measures it, except where a comment names another source.
const (
	podsPerNode       = 30
	podsPerDeployment = 30
	// A pod is created, bound, reported on twice, marked for deletion twice, and deleted.
	writesPerPod = 7
	readsPerPod  = 6
	eventsPerPod = 3
	eventBytes   = 600
	// The Deployments and ReplicaSets report the state of their pods, and are as large as those.
	ownerWritesPerPod = 2
	leasePeriod       = 10 * time.Second
	// A kubelet reports an unchanged status this often, with its list of images, which makes it as large as a pod.
	nodePeriod = 5 * time.Minute
	// The API server attaches this many Events to one lease, unless a minute passes first.
	eventsPerLease = 1000
	leaseReuse     = time.Minute

	ownerPrefix = "/registry/replicasets/"
	nodePrefix  = "/registry/minions/"
	eventPrefix = "/registry/events/"
)

// A resource is one kind of object that the cluster keeps writing.
type resource struct {
	prefix string
	// Writes per second.
	rate  float64
	slots []slot
	// The index of the slot that gets the resource's nth write.
	pick func(n int) int
	// The write to a slot that has had so many before.
	next func(index, writes int) write
	// The number of writes before the measurement.
	aged int
}

func (r *resource) nextWrite(index int) write {
	return r.next(index, int(r.slots[index].writes.Load()))
}

// A workload is the objects of a cluster of one size, and the order of their writes.
type workload struct {
	pods, owners, leases, nodes *resource
	// Pods that are replaced per second.
	churn  int
	events eventLog
}

func newWorkload(nodes, churn, podBytes int, eventTTL time.Duration) *workload {
	updatedInTurn := func(prefix string, count int, rate float64, bytes int) *resource {
		return &resource{
			prefix: prefix, rate: rate, slots: make([]slot, count),
			pick: func(n int) int { return n % count },
			next: func(index, _ int) write { return write{key: fmt.Sprint(prefix, "object-", index), bytes: bytes} },
		}
	}
	pods := &resource{prefix: podPrefix, rate: float64(churn * writesPerPod), slots: make([]slot, nodes*podsPerNode)}
	// The pods that are replaced are scattered, and the writes of one are a second apart.
	pods.pick = func(n int) int { return (n/writesPerPod + n%writesPerPod*churn) * 104_729 % len(pods.slots) }
	pods.next = func(index, writes int) write {
		// The first pod of a slot starts with its last status, so a replacement begins with the deletion.
		life, step := (writes+3)/writesPerPod, (writes+3)%writesPerPod
		w := write{key: fmt.Sprint(podKey(index), "-", life), bytes: podBytes}
		if step == writesPerPod-1 {
			w.bytes = 0
		}
		return w
	}
	return &workload{
		pods:   pods,
		owners: updatedInTurn(ownerPrefix, 2*len(pods.slots)/podsPerDeployment, float64(churn*ownerWritesPerPod), podBytes),
		leases: updatedInTurn(leasePrefix, nodes, float64(nodes)/leasePeriod.Seconds(), leaseBytes),
		nodes:  updatedInTurn(nodePrefix, nodes, float64(nodes)/nodePeriod.Seconds(), podBytes),
		churn:  churn,
		events: eventLog{rate: churn * eventsPerPod, ttl: eventTTL},
	}
}

func (w *workload) resources() []*resource { return []*resource{w.pods, w.owners, w.leases, w.nodes} }

// An eventLog creates Events, which are never updated, and expire with their leases.
type eventLog struct {
	rate int
	ttl  time.Duration

	mutex   sync.Mutex
	created int
	lease   clientv3.LeaseID
	// The number of further Events that the lease takes.
	room int
}

// next returns a new Event. If that needs a new lease, the lease lasts for this TTL after its last Event.
func (l *eventLog) next(ctx context.Context, client *clientv3.Client, ttl time.Duration) (write, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.room == 0 {
		reuse := max(1, min(eventsPerLease/l.rate, int(min(leaseReuse, l.ttl).Seconds())))
		granted, err := client.Grant(ctx, int64(ttl.Seconds())+int64(reuse))
		if err != nil {
			return write{}, err
		}
		l.lease, l.room = granted.ID, reuse*l.rate
	}
	l.room--
	l.created++
	key := fmt.Sprintf("%snamespace-%03d/object-%08d.%016x", eventPrefix, l.created%1000, l.created*104_729%1_000_000, l.created)
	return write{key: key, bytes: eventBytes, lease: l.lease}, nil
}

// A slotWrite is the next write to one slot of a resource.
type slotWrite struct {
	resource *resource
	index    int
}

// sendBatches writes in transactions, because loading is not what the scenarios measure. No slot may occur twice.
func sendBatches(client *clientv3.Client, all []slotWrite) {
	batches := slices.Collect(slices.Chunk(all, 100))
	concurrently(8, len(batches), func(n int) {
		var writes []write
		var operations []clientv3.Op
		for _, it := range batches[n] {
			w := it.resource.nextWrite(it.index)
			writes, operations = append(writes, w), append(operations, w.operation())
		}
		revision := must(client.Txn(background).Then(operations...).Commit()).Header.Revision
		for at, it := range batches[n] {
			it.resource.slots[it.index].acknowledge(writes[at], revision)
		}
	})
}

// create writes the first object of each slot.
func (w *workload) create(client *clientv3.Client) {
	for _, r := range w.resources() {
		all := make([]slotWrite, len(r.slots))
		for index := range all {
			all[index] = slotWrite{r, index}
		}
		sendBatches(client, all)
	}
}

// age writes so much history as fast as possible. The resources' writes are interleaved, as they would be in time.
func (w *workload) age(client *clientv3.Client, history time.Duration) {
	type dueWrite struct {
		slotWrite
		second float64
	}
	for range int(history.Seconds()) {
		var due []dueWrite
		// The Leases' rate is the clock.
		end := float64(w.leases.aged)/w.leases.rate + 1
		for _, r := range w.resources() {
			for ; float64(r.aged) < end*r.rate-1e-6; r.aged++ {
				due = append(due, dueWrite{slotWrite{r, r.pick(r.aged)}, float64(r.aged) / r.rate})
			}
		}
		slices.SortFunc(due, func(a, b dueWrite) int { return cmp.Compare(a.second, b.second) })
		var all []slotWrite
		for _, it := range due {
			all = append(all, it.slotWrite)
		}
		sendBatches(client, all)
	}
}

// createEvents writes the Events of one TTL. Their leases expire one after another, as if they had been granted over that time.
func (w *workload) createEvents(client *clientv3.Client) {
	// Longer than loading them takes.
	const margin = time.Minute
	l := &w.events
	concurrently(8, l.rate*int(l.ttl.Seconds())/100, func(batch int) {
		var puts []clientv3.Op
		for range 100 {
			ttl := min(margin, l.ttl) + time.Duration(100*batch/l.rate)*time.Second
			puts = append(puts, must(l.next(background, client, ttl)).operation())
		}
		must(client.Txn(background).Then(puts...).Commit())
	})
	l.room = 0
}

// verify checks that the store has exactly the acknowledged objects, where no write has an unknown result.
func (w *workload) verify(client *clientv3.Client) {
	for _, r := range w.resources() {
		stored := map[string]int64{}
		must(list(background, client, r.prefix, func(page *clientv3.GetResponse) {
			for _, kv := range page.Kvs {
				stored[string(kv.Key)] = kv.ModRevision
			}
		}, clientv3.WithKeysOnly()))
		for index := range r.slots {
			s := &r.slots[index]
			key := r.nextWrite(index).key
			check(s.isUnsure || stored[key] == s.revision, "%s is at revision %d, but %d was acknowledged", key, stored[key], s.revision)
			delete(stored, key)
		}
		check(len(stored) == 0, "%d deleted objects are left under %s", len(stored), r.prefix)
	}
}
