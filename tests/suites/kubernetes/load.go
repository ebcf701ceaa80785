package main

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	watchtools "k8s.io/client-go/tools/watch"
)

// load is writers that never rest. Each counts up in an object of its own, so that one step left out tells of a lost write or event.
type load struct {
	cancel  context.CancelFunc
	writers sync.WaitGroup
	watches []*follower
	writes  atomic.Int64
	longest atomic.Int64 // nanoseconds from the start of a write to its success
}

func startLoad(c *cluster) *load {
	ctx, cancel := context.WithCancel(background)
	l := &load{cancel: cancel}
	for _, kind := range []schema.GroupVersionResource{configMaps, secrets} {
		objects := c.kube.Resource(kind).Namespace("default")
		l.watches = append(l.watches, follow(objects, "load=yes", now(objects)))
		for n := range 4 {
			// Before the caller's first fault, which could leave the outcome unknown.
			object, err := objects.Create(background, newObject(kind, fmt.Sprintf("load-%d", n), "load", "yes"), metav1.CreateOptions{})
			must(err)
			l.writers.Go(func() { l.count(ctx, objects, object) })
		}
	}
	return l
}

func (l *load) count(ctx context.Context, objects dynamic.ResourceInterface, object *unstructured.Unstructured) {
	for next := 1; ctx.Err() == nil; next++ {
		started := time.Now()
		setNumber(object, next)
		stored, err := objects.Update(background, object, metav1.UpdateOptions{})
		if err != nil {
			// It may have happened or not; nothing else may.
			await("a writer reads", func() bool {
				stored, err = objects.Get(background, object.GetName(), metav1.GetOptions{})
				return err == nil
			})
			found := number(stored)
			check(found == next || found == next-1, "%s was at %d when it was set to %d, now it is at %d", object.GetName(), next-1, next, found)
			next = found
		}
		object = stored
		l.writes.Add(1)
		took := int64(time.Since(started))
		for seen := l.longest.Load(); took > seen && !l.longest.CompareAndSwap(seen, took); seen = l.longest.Load() {
		}
	}
}

// stop ends the writers; the watches must have seen every step of each.
func (l *load) stop(c *cluster) string {
	l.cancel()
	l.writers.Wait()
	for n, kind := range []schema.GroupVersionResource{configMaps, secrets} {
		objects := c.kube.Resource(kind).Namespace("default")
		list, err := objects.List(background, metav1.ListOptions{LabelSelector: "load=yes"})
		must(err)
		for _, object := range list.Items {
			l.watches[n].awaits(object.GetName(), number(&object))
		}
		l.watches[n].watch.Stop()
		must(objects.DeleteCollection(background, metav1.DeleteOptions{}, metav1.ListOptions{LabelSelector: "load=yes"}))
	}
	return fmt.Sprintf("%d writes, the longest %d ms", l.writes.Load(), l.longest.Load()/1e6)
}

// follower watches objects that count up, and misses no step.
type follower struct {
	watch   *watchtools.RetryWatcher
	mutex   sync.Mutex
	numbers map[string]int
}

func follow(objects dynamic.ResourceInterface, labels, from string) *follower {
	watcher, err := watchtools.NewRetryWatcherWithContext(background, from, &cache.ListWatch{
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			options.LabelSelector = labels
			return objects.Watch(ctx, options)
		},
	})
	must(err)
	f := &follower{watch: watcher, numbers: map[string]int{}}
	go f.run()
	return f
}

func (f *follower) run() {
	last := 0
	for event := range f.watch.ResultChan() {
		check(event.Type != watch.Error, "a watch ended: %v", event.Object)
		object := event.Object.(*unstructured.Unstructured)
		revision, err := strconv.Atoi(object.GetResourceVersion())
		must(err)
		check(revision > last, "a watch went back from revision %d to %d", last, revision)
		last = revision
		if event.Type == watch.Deleted {
			continue
		}
		f.mutex.Lock()
		before, known := f.numbers[object.GetName()]
		check(!known && event.Type == watch.Added || number(object) == before+1, "a watch saw %s go from %d to %d", object.GetName(), before, number(object))
		f.numbers[object.GetName()] = number(object)
		f.mutex.Unlock()
	}
}

func (f *follower) awaits(name string, number int) {
	await(fmt.Sprintf("a watch sees %s at %d", name, number), func() bool {
		f.mutex.Lock()
		defer f.mutex.Unlock()
		return f.numbers[name] >= number
	})
}
