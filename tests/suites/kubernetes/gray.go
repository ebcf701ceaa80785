package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"quorate/tests/harness"
)

const (
	grayGrace    = 10 * time.Second
	grayDuration = 15 * time.Second
	// As the leader election of Kubernetes' controllers allows.
	grayRequestTimeout = 5 * time.Second
)

// network is nil unless the members run on hosts of their own.
var network *harness.Network

// gray sends requests to the API server while a member half works, for each fault of $GRAY_FAULTS or else for all.
func gray(bin, faults string) {
	network = harness.NewNetwork(faults, 3)
	selected := harness.GrayFaults
	if names := os.Getenv("GRAY_FAULTS"); names != "" {
		selected = nil
		for name := range strings.FieldsSeq(names) {
			selected = append(selected, harness.FindGrayFault(name))
		}
	}
	for _, fault := range selected {
		grayFault(bin, fault)
	}
}

// grayFault uses a new cluster, because a cluster allows only one automatic leadership transfer a minute.
func grayFault(bin string, fault harness.GrayFault) {
	c := newCluster(bin, filepath.Join("gray", fault.Name))
	defer c.Close()
	objects := c.kube.Resource(configMaps).Namespace("default")
	watch, leader := follow(objects, "load=yes", now(objects)), c.leader()
	var early, late tally
	var running sync.WaitGroup
	var created sync.Map
	began, heal := time.Now(), network.Inject(fault, c.Cluster, leader)
	for n := 0; time.Since(began) < grayDuration; n++ {
		running.Go(func() {
			ctx, cancel := context.WithTimeout(background, grayRequestTimeout)
			defer cancel()
			started, object := time.Now(), newObject(configMaps, fmt.Sprint("gray-", n), "load", "yes")
			// The padding makes each write a large packet.
			object.SetAnnotations(map[string]string{"number": "1", "padding": strings.Repeat("x", 3000)})
			var err error
			if n%2 == 0 {
				// This waits for the watch cache, and so for the API server's watch of etcd.
				_, err = objects.List(ctx, metav1.ListOptions{LabelSelector: "load=no"})
			} else if _, err = objects.Create(ctx, object, metav1.CreateOptions{}); err == nil {
				created.Store(object.GetName(), nil)
			}
			map[bool]*tally{true: &early, false: &late}[started.Sub(began) < grayGrace].record(started, err)
		})
		time.Sleep(50 * time.Millisecond)
	}
	running.Wait()
	time.Sleep(time.Second)
	unseen := 0
	watch.mutex.Lock()
	for name := range created.Range {
		if watch.numbers[name.(string)] == 0 {
			unseen++
		}
	}
	watch.mutex.Unlock()
	watch.watch.Stop()
	heal()
	fmt.Printf("%-16s late: %s; early: %s; %d events not seen\n", fault.Name, late.outcome(), early.outcome(), unseen)
}

func (t *tally) outcome() string {
	var longest time.Duration
	for _, latency := range t.latencies {
		longest = max(longest, latency)
	}
	return fmt.Sprintf("%d of %d failed, longest %v", len(t.failures), len(t.latencies), longest.Round(time.Millisecond))
}
