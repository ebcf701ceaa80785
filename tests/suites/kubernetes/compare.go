package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

var countOnly = []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCountOnly()}

const (
	rounds    = 3
	perSecond = 250
	seconds   = 30
)

var measures = []string{
	"create p50 ms", "create p99 ms", "update p50 ms", "update p99 ms", "get p50 ms", "get p99 ms", "list 100 p50 ms", "list 100 p99 ms",
	"etcd CPU s", "etcd memory MiB", "API server CPU s",
}

// compare puts the same load through an API server on both etcds in turn, at a pace that both hold, and prints medians of the rounds.
func compare(ours, theirs string) {
	bins := []string{ours, theirs}
	results := make([]map[string][]float64, len(bins))
	for round := range rounds {
		for n, bin := range bins {
			if results[n] == nil {
				results[n] = map[string][]float64{}
			}
			for name, value := range measure(bin, fmt.Sprintf("cluster-%d-%d", round, n)) {
				results[n][name] = append(results[n][name], value)
			}
		}
	}
	fmt.Printf("%-18s %10s %10s   medians of %d rounds of %d s at %d requests a second\n", "", "ours", "Go's", rounds, seconds, perSecond)
	for _, name := range measures {
		fmt.Printf("%-18s %10.2f %10.2f   %.2f | %.2f\n", name, quantile(results[0][name], 0.5), quantile(results[1][name], 0.5), results[0][name], results[1][name])
	}
}

func quantile(values []float64, q float64) float64 {
	values = slices.Sorted(slices.Values(values))
	return values[int(q*float64(len(values)-1)+0.5)]
}

// measure reads and writes secrets, which the API server does not cache.
func measure(bin, folder string) map[string]float64 {
	c := newCluster(bin, folder)
	defer os.RemoveAll(folder)
	defer c.stop()
	objects := c.kube.Resource(secrets).Namespace("default")
	createMany(objects, secrets, 2000, "made", "first")
	etcdBefore, apiBefore := c.cpu()

	var mutex sync.Mutex
	took := map[string][]float64{}
	timed := func(verb string, do func() error) {
		started := time.Now()
		must(do())
		mutex.Lock()
		defer mutex.Unlock()
		took[verb] = append(took[verb], float64(time.Since(started).Microseconds())/1e3)
	}
	var requests sync.WaitGroup
	pace := time.NewTicker(time.Second / perSecond)
	defer pace.Stop()
	for n := range perSecond * seconds {
		<-pace.C
		requests.Go(func() {
			// Each of the old ones is updated by one request at a time.
			name := fmt.Sprintf("first-%04d", n/10%2000)
			switch n % 10 {
			case 0, 1:
				timed("create", func() error {
					_, err := objects.Create(background, newObject(secrets, fmt.Sprintf("new-%d", n), "made", "new"), metav1.CreateOptions{})
					return err
				})
			case 2, 3, 4, 5:
				timed("get", func() error { _, err := objects.Get(background, name, metav1.GetOptions{}); return err })
			case 6, 7, 8:
				object := newObject(secrets, fmt.Sprintf("first-%04d", n%2000), "made", "first")
				setNumber(object, n)
				timed("update", func() error { _, err := objects.Update(background, object, metav1.UpdateOptions{}); return err })
			case 9:
				timed("list 100", func() error { _, err := objects.List(background, metav1.ListOptions{Limit: 100}); return err })
			}
		})
	}
	requests.Wait()

	etcdAfter, apiAfter := c.cpu()
	result := map[string]float64{"etcd CPU s": etcdAfter - etcdBefore, "API server CPU s": apiAfter - apiBefore}
	for verb, all := range took {
		result[verb+" p50 ms"], result[verb+" p99 ms"] = quantile(all, 0.5), quantile(all, 0.99)
	}
	for _, member := range c.Members {
		result["etcd memory MiB"] += resident(member.PID()) / float64(len(c.Members))
	}
	return result
}

// cpu is what the members together and the API server have used, in seconds.
func (c *cluster) cpu() (etcd, api float64) {
	for _, member := range c.Members {
		etcd += cpu(member.PID())
	}
	return etcd, cpu(c.api.PID())
}

func cpu(pid int) float64 {
	stat, err := os.ReadFile(filepath.Join("/proc", fmt.Sprint(pid), "stat"))
	must(err)
	_, rest, _ := strings.Cut(string(stat), ") ")
	var user, system float64
	_, err = fmt.Sscan(strings.Join(strings.Fields(rest)[11:13], " "), &user, &system)
	must(err)
	return (user + system) / 100
}

func resident(pid int) float64 {
	status, err := os.ReadFile(filepath.Join("/proc", fmt.Sprint(pid), "status"))
	must(err)
	_, rest, _ := strings.Cut(string(status), "VmRSS:")
	var kib float64
	_, err = fmt.Sscan(rest, &kib)
	must(err)
	return kib / 1024
}
