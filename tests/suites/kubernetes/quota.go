package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
)

const (
	quotaBytes   = 100_000_000
	quotaPrefix  = "/registry/example.com/quorums/"
	floodWriters = 64
)

// quota floods a custom resource against a prefix quota, while nodes renew their Leases.
func quota(bin string) {
	c := newCluster(bin, "quota")
	defer c.stop()
	objects := c.defineQuorums()
	c.tool("etcdctl", "--endpoints="+c.endpoints[0], "--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem", "quota", "set", quotaPrefix, "--bytes=100MB")
	for _, size := range []int{10_000, 1_000_000} {
		var renewals tally
		var done atomic.Bool
		var nodes sync.WaitGroup
		for node := range 10 {
			nodes.Go(func() { renewLease(c, fmt.Sprint("node-", size, "-", node), &renewals, &done) })
		}
		flood(c, objects, size)
		done.Store(true)
		nodes.Wait()
		alarms, err := c.etcd.AlarmList(background)
		must(err)
		fmt.Printf("  %d of %d Lease updates failed; %d alarms\n", len(renewals.failures), len(renewals.latencies), len(alarms.Alarms))
		check(len(renewals.failures) == 0 && len(alarms.Alarms) == 0, "%v %v", renewals.failures, alarms.Alarms)
		must(objects.DeleteCollection(background, metav1.DeleteOptions{}, metav1.ListOptions{}))
	}
}

func renewLease(c *cluster, name string, renewals *tally, done *atomic.Bool) {
	objects := c.kube.Resource(leases).Namespace("default")
	lease, err := objects.Create(background, newObject(leases, name, "load", "yes"), metav1.CreateOptions{})
	must(err)
	for beat := 1; !done.Load(); beat++ {
		setNumber(lease, beat)
		started := time.Now()
		renewed, err := objects.Update(background, lease, metav1.UpdateOptions{})
		renewals.record(started, err)
		if err == nil {
			lease = renewed
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func flood(c *cluster, objects dynamic.ResourceInterface, size int) {
	create := func(name string, size int, finalizers ...string) error {
		object := newObject(quorums, name, "load", "yes")
		object.Object["data"] = strings.Repeat("x", size)
		object.SetFinalizers(finalizers)
		_, err := objects.Create(background, object, metav1.CreateOptions{})
		check(err == nil || strings.Contains(err.Error(), quotaPrefix+`" is limited to 100 MB`), "%v", err)
		return err
	}
	must(create("held", size, "example.com/hold"))
	var rejected atomic.Int64
	var writers sync.WaitGroup
	for writer := range floodWriters {
		writers.Go(func() {
			for n := 0; rejected.Load() < 3*floodWriters; n++ {
				if create(fmt.Sprint("flood-", writer, "-", n), size) != nil {
					rejected.Add(1)
				}
			}
		})
	}
	writers.Wait()
	stored, err := c.etcd.Get(background, quotaPrefix, clientv3.WithPrefix())
	must(err)
	used := 0
	for _, kv := range stored.Kvs {
		used += len(kv.Key) + len(kv.Value)
	}
	fmt.Printf("%d writers of %d-byte objects: %d stored, %.2f%% of the quota; %d rejected\n", floodWriters, size, len(stored.Kvs), 100*float64(used)/quotaBytes, rejected.Load())
	check(used < quotaBytes*105/100, "the overshoot is too large")

	// Marking an object with a finalizer for deletion makes it larger.
	c.kubectl("delete", "quorum", "held", "--wait=false")
	_, err = objects.Patch(background, "held", types.MergePatchType, []byte(`{"metadata": {"finalizers": null}}`), metav1.PatchOptions{})
	must(err)
	arguments := []string{"delete", "quorum", "--wait=false"}
	for _, kv := range stored.Kvs[:max(used-quotaBytes, 0)/size+2] {
		arguments = append(arguments, filepath.Base(string(kv.Key)))
	}
	c.kubectl(arguments...)
	deleted := time.Now()
	must(create("resumed", size))
	fmt.Printf("  kubectl delete worked, also with a finalizer; the next create succeeded after %v\n", time.Since(deleted).Round(time.Millisecond))
}

func (c *cluster) kubectl(args ...string) {
	flags := []string{"--server=" + c.config.Host, "--certificate-authority=ca.pem", "--client-certificate=cert.pem", "--client-key=key.pem", "--cache-dir=kubectl"}
	command := exec.Command("kubectl", append(flags, args...)...)
	command.Dir = c.Dir
	output, err := command.CombinedOutput()
	check(err == nil, "kubectl %v: %v\n%s", args, err, output)
}
