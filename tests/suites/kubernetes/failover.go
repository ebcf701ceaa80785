package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	leaderKills     = 20
	failoverWriters = 10
)

// failover kills the leader while clients create objects through the API server, and counts the failed requests.
func failover(bin string) {
	c := newCluster(bin, "failover")
	defer c.stop()
	objects := c.kube.Resource(configMaps).Namespace("default")
	var requests tally
	var writers sync.WaitGroup
	var done atomic.Bool
	for writer := range failoverWriters {
		writers.Go(func() {
			for n := 0; !done.Load(); n++ {
				started := time.Now()
				_, err := objects.Create(background, newObject(configMaps, fmt.Sprint("failover-", writer, "-", n), "load", "yes"), metav1.CreateOptions{})
				requests.record(started, err)
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	for range leaderKills {
		// Time for the API server to reconnect to the restarted member.
		time.Sleep(6 * time.Second)
		leader := c.leader()
		c.Members[leader].Kill()
		time.Sleep(3 * time.Second)
		c.Members[leader].Start()
		c.AwaitReady()
	}
	done.Store(true)
	writers.Wait()
	// Only a call that was open on the killed member fails in the transport. The other members respond with etcd's errors.
	elsewhere := slices.DeleteFunc(slices.Clone(requests.failures), func(err error) bool {
		return strings.Contains(err.Error(), "error reading from server") || strings.Contains(err.Error(), "connection reset")
	})
	fmt.Printf("%d leader kills, %d requests: %d failed at the killed member, %d elsewhere; longest %v\n", leaderKills, len(requests.latencies),
		len(requests.failures)-len(elsewhere), len(elsewhere), slices.Max(requests.latencies).Round(time.Millisecond))
	counts := map[string]int{}
	for _, err := range elsewhere {
		counts[err.Error()]++
	}
	for message, count := range counts {
		fmt.Printf("  %d: %s\n", count, message)
	}
}
