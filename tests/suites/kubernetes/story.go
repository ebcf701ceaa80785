package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
)

var (
	configMaps = schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}
	secrets    = schema.GroupVersionResource{Version: "v1", Resource: "secrets"}
	events     = schema.GroupVersionResource{Version: "v1", Resource: "events"}
	leases     = schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
	crds       = schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"}
	quorums    = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "quorums"}
	kinds      = map[schema.GroupVersionResource]string{configMaps: "ConfigMap", secrets: "Secret", events: "Event", leases: "Lease", quorums: "Quorum"}
)

// newObject is one of a kind with a number in it (an annotation, which every kind has) and a label.
func newObject(kind schema.GroupVersionResource, name, label, value string) *unstructured.Unstructured {
	object := &unstructured.Unstructured{Object: map[string]any{}}
	object.SetAPIVersion(kind.GroupVersion().String())
	object.SetKind(kinds[kind])
	object.SetName(name)
	object.SetLabels(map[string]string{label: value})
	setNumber(object, 0)
	return object
}

func setNumber(object *unstructured.Unstructured, number int) {
	object.SetAnnotations(map[string]string{"number": strconv.Itoa(number)})
}

func number(object *unstructured.Unstructured) int {
	number, err := strconv.Atoi(object.GetAnnotations()["number"])
	must(err)
	return number
}

func each(count int, do func(n int)) {
	var group errgroup.Group
	group.SetLimit(16)
	for n := range count {
		group.Go(func() error { do(n); return nil })
	}
	must(group.Wait())
}

func createMany(objects dynamic.ResourceInterface, kind schema.GroupVersionResource, count int, label, value string) {
	each(count, func(n int) {
		_, err := objects.Create(background, newObject(kind, fmt.Sprintf("%s-%04d", value, n), label, value), metav1.CreateOptions{})
		must(err)
	})
}

func list(objects dynamic.ResourceInterface, options metav1.ListOptions) *unstructured.UnstructuredList {
	list, err := objects.List(background, options)
	must(err)
	return list
}

// now is the revision that a list is of.
func now(objects dynamic.ResourceInterface) string {
	return list(objects, metav1.ListOptions{Limit: 1}).GetResourceVersion()
}

type story struct {
	*cluster
	configMaps, secrets, leases dynamic.ResourceInterface
	beforeAll, secondPage       string // a revision, and where a list of it goes on
}

func (s *story) begin() string {
	s.cluster = newCluster(os.Args[2], "cluster")
	check(s.healthy("readyz") && s.healthy("livez"), "the health pages don't find etcd healthy")
	s.configMaps = s.kube.Resource(configMaps).Namespace("default")
	s.secrets = s.kube.Resource(secrets).Namespace("default")
	s.leases = s.kube.Resource(leases).Namespace("default")
	return ""
}

func (s *story) create() string {
	createMany(s.configMaps, configMaps, 2000, "made", "first")
	createMany(s.secrets, secrets, 1000, "made", "first")
	createMany(s.leases, leases, 500, "made", "first")
	return ""
}

func (s *story) pages() string {
	s.beforeAll = now(s.secrets)
	pages, total, revision := 0, 0, ""
	for options := (metav1.ListOptions{Limit: 150}); pages == 0 || options.Continue != ""; pages++ {
		page := list(s.secrets, options)
		check(revision == "" || revision == page.GetResourceVersion(), "a page is of revision %s, that before was of %s", page.GetResourceVersion(), revision)
		revision, options.Continue, total = page.GetResourceVersion(), page.GetContinue(), total+len(page.Items)
		if pages == 0 {
			s.secondPage = options.Continue
		}
		if left := page.GetRemainingItemCount(); options.Continue != "" {
			check(*left == int64(1000-total), "%d secrets are left, not %d", *left, 1000-total)
		}
		for _, secret := range page.Items {
			check(number(&secret) == 0, "%s has changed", secret.GetName())
		}
		// One that the next page holds is changed, one removed, one added.
		name := fmt.Sprintf("first-%04d", total)
		if options.Continue != "" {
			s.touch(s.secrets, name)
			must(s.secrets.Delete(background, fmt.Sprintf("first-%04d", total+1), metav1.DeleteOptions{}))
			_, err := s.secrets.Create(background, newObject(secrets, name+"-more", "made", "later"), metav1.CreateOptions{})
			must(err)
		}
	}
	check(total == 1000, "the pages hold %d secrets", total)
	return fmt.Sprintf(": %d pages", pages)
}

func (s *story) touch(objects dynamic.ResourceInterface, name string) {
	_, err := objects.Patch(background, name, types.MergePatchType, []byte(`{"metadata":{"annotations":{"number":"1"}}}`), metav1.PatchOptions{})
	must(err)
}

func (s *story) past() string {
	exact := metav1.ListOptions{ResourceVersion: s.beforeAll, ResourceVersionMatch: metav1.ResourceVersionMatchExact}
	notOlder := metav1.ListOptions{ResourceVersion: s.beforeAll, ResourceVersionMatch: metav1.ResourceVersionMatchNotOlderThan}
	for name, objects := range map[string]dynamic.ResourceInterface{"configmaps": s.configMaps, "secrets": s.secrets} {
		before := list(objects, exact)
		check(before.GetResourceVersion() == s.beforeAll, "%s at %s are of %s", name, s.beforeAll, before.GetResourceVersion())
		for _, object := range before.Items {
			check(number(&object) == 0 && object.GetLabels()["made"] != "later", "%s was not so at %s", object.GetName(), s.beforeAll)
		}
		changed := list(objects, notOlder).GetResourceVersion()
		check(revisionOf(changed) >= revisionOf(s.beforeAll), "%s not older than %s are of %s", name, s.beforeAll, changed)
	}
	check(len(list(s.secrets, exact).Items) == 1000, "secrets are missing in the past")
	future := metav1.ListOptions{ResourceVersion: strconv.Itoa(revisionOf(now(s.secrets)) + 1000000), ResourceVersionMatch: metav1.ResourceVersionMatchExact}
	_, err := s.secrets.List(background, future)
	check(err != nil, "a list of the future is answered")
	return ""
}

func revisionOf(version string) int {
	revision, err := strconv.Atoi(version)
	must(err)
	return revision
}

func (s *story) conflicts() string {
	lost := make(chan bool, 10000)
	for _, objects := range []dynamic.ResourceInterface{s.configMaps, s.secrets} {
		each(16, func(int) {
			for range 10 {
				for done := false; !done; {
					object, err := objects.Get(background, "first-0000", metav1.GetOptions{})
					must(err)
					setNumber(object, number(object)+1)
					_, err = objects.Update(background, object, metav1.UpdateOptions{})
					check(err == nil || apierrors.IsConflict(err), "an update fails: %v", err)
					if done = err == nil; !done {
						lost <- true
					}
				}
			}
		})
		object, err := objects.Get(background, "first-0000", metav1.GetOptions{})
		must(err)
		check(number(object) == 160, "after 160 updates: %d", number(object))
	}
	check(len(lost) > 0, "nobody met a conflict")
	return fmt.Sprintf(": %d conflicts", len(lost))
}

func (s *story) watch() string {
	yes := true
	stream, err := s.configMaps.Watch(background, metav1.ListOptions{
		SendInitialEvents: &yes, AllowWatchBookmarks: true, ResourceVersionMatch: metav1.ResourceVersionMatchNotOlderThan, LabelSelector: "made=first",
	})
	must(err)
	defer stream.Stop()
	seen := 0
	for event := range stream.ResultChan() {
		if event.Type == watch.Bookmark {
			check(event.Object.(*unstructured.Unstructured).GetAnnotations()["k8s.io/initial-events-end"] == "true", "another bookmark came first")
			break
		}
		check(event.Type == watch.Added, "first came %s", event.Type)
		seen++
	}
	check(seen == 2000, "a watch began with %d configmaps", seen)
	for n := range 300 {
		s.touch(s.configMaps, fmt.Sprintf("first-%04d", n+1))
	}
	for n := range 300 {
		event := <-stream.ResultChan()
		for event.Type == watch.Bookmark {
			event = <-stream.ResultChan()
		}
		name := event.Object.(*unstructured.Unstructured).GetName()
		check(event.Type == watch.Modified && name == fmt.Sprintf("first-%04d", n+1), "event %d is %s of %s", n, event.Type, name)
	}
	// The cache, which no write to configmaps brings forward, asks etcd how far it is.
	for n := range 20 {
		s.touch(s.secrets, fmt.Sprintf("first-%04d", n+2))
		list(s.configMaps, metav1.ListOptions{Limit: 1, LabelSelector: "made=first"})
	}
	fromCache, fromEtcd := s.metric(`apiserver_watch_cache_consistent_read_total{fallback="false",group="",resource="configmaps",success="true"}`),
		s.metric(`apiserver_watch_cache_consistent_read_total{fallback="true",group="",resource="configmaps",success="true"}`)
	check(fromCache >= 20 && fromEtcd <= 0, "%v consistent lists came from the cache, for %v it was too old", fromCache, fromEtcd)
	return ""
}

// metric is a value on the API server's page, or -1.
func (s *story) metric(name string) float64 {
	_, page := s.page("metrics")
	_, rest, found := strings.Cut(page, "\n"+name+" ")
	if !found {
		return -1
	}
	value, err := strconv.ParseFloat(strings.SplitN(rest, "\n", 2)[0], 64)
	must(err)
	return value
}

// defineQuorums creates a custom resource, and waits until it is served.
func (c *cluster) defineQuorums() dynamic.ResourceInterface {
	definition := &unstructured.Unstructured{}
	must(definition.UnmarshalJSON([]byte(`{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "quorums.example.com"},
		"spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "quorums", "singular": "quorum", "kind": "Quorum"}, "versions": [
			{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}}`)))
	_, err := c.kube.Resource(crds).Create(background, definition, metav1.CreateOptions{})
	must(err)
	objects := c.kube.Resource(quorums).Namespace("default")
	await("quorums are served", func() bool { _, err := objects.List(background, metav1.ListOptions{}); return err == nil })
	return objects
}

func (s *story) custom() string {
	objects := s.defineQuorums()
	follower := follow(objects, "made=first", now(objects))
	defer follower.watch.Stop()
	createMany(objects, quorums, 200, "made", "first")
	each(200, func(n int) { s.touch(objects, fmt.Sprintf("first-%04d", n)) })
	for n := range 200 {
		follower.awaits(fmt.Sprintf("first-%04d", n), 1)
	}
	must(s.kube.Resource(crds).Delete(background, "quorums.example.com", metav1.DeleteOptions{}))
	await("quorums are gone", func() bool {
		response, err := s.etcd.Get(background, "/registry/example.com/quorums/", countOnly...)
		return err == nil && response.Count == 0
	})
	return ""
}

func (s *story) heartbeats() string {
	follower := follow(s.leases, "made=first", now(s.leases))
	defer follower.watch.Stop()
	each(200, func(node int) {
		lease, err := s.leases.Get(background, fmt.Sprintf("first-%04d", node), metav1.GetOptions{})
		must(err)
		for beat := range 10 {
			setNumber(lease, beat+1)
			lease, err = s.leases.Update(background, lease, metav1.UpdateOptions{})
			must(err)
		}
	})
	for node := range 200 {
		follower.awaits(fmt.Sprintf("first-%04d", node), 10)
	}
	return ""
}

func (s *story) events() string {
	objects := s.kube.Resource(events).Namespace("default")
	each(100, func(n int) {
		event := newObject(events, fmt.Sprintf("event-%d", n), "made", "first")
		event.Object["involvedObject"] = map[string]any{"namespace": "default"}
		_, err := objects.Create(background, event, metav1.CreateOptions{})
		must(err)
	})
	check(len(list(objects, metav1.ListOptions{LabelSelector: "made=first"}).Items) == 100, "events are missing")
	await("events have expired", func() bool { return len(list(objects, metav1.ListOptions{LabelSelector: "made=first"}).Items) == 0 })
	return ""
}

func (s *story) collection() string {
	left := len(list(s.secrets, metav1.ListOptions{}).Items)
	createMany(s.secrets, secrets, 1000, "made", "second")
	must(s.secrets.DeleteCollection(background, metav1.DeleteOptions{}, metav1.ListOptions{LabelSelector: "made=second"}))
	found := len(list(s.secrets, metav1.ListOptions{}).Items)
	check(found == left, "%d secrets are left, not %d", found, left)
	return ""
}

func (s *story) compaction() string {
	load := startLoad(s.cluster)
	await("the past is compacted", func() bool {
		_, err := s.secrets.List(background, metav1.ListOptions{ResourceVersion: s.beforeAll, ResourceVersionMatch: metav1.ResourceVersionMatchExact})
		check(err == nil || apierrors.IsResourceExpired(err), "a list of the past fails: %v", err)
		return err != nil
	})
	await("a list's next page expires", func() bool {
		_, err := s.secrets.List(background, metav1.ListOptions{Limit: 10, Continue: s.secondPage})
		check(err == nil || apierrors.IsResourceExpired(err), "the next page fails: %v", err)
		return err != nil
	})
	note := load.stop(s.cluster)
	secrets := len(list(s.secrets, metav1.ListOptions{}).Items)
	await("the objects are counted", func() bool {
		return s.metric(`apiserver_resource_objects{group="",resource="secrets"}`) == float64(secrets)
	})
	return ": " + note
}

func (s *story) kill() string {
	load := startLoad(s.cluster)
	for range 3 {
		leader := s.leader()
		before := load.writes.Load()
		s.Members[leader].Kill()
		await("it goes on without the leader", func() bool { return load.writes.Load() > before+200 && s.healthy("readyz") && s.healthy("livez") })
		s.Members[leader].Start()
		s.AwaitReady()
	}
	return ": " + load.stop(s.cluster)
}

func (s *story) restart() string {
	load := startLoad(s.cluster)
	for n := range s.Members {
		s.Members[n].Stop()
		s.Members[n].Start()
		s.AwaitReady()
		before := load.writes.Load()
		await("it goes on", func() bool { return load.writes.Load() > before+200 })
	}
	return ": " + load.stop(s.cluster)
}

func (s *story) defragment() string {
	load := startLoad(s.cluster)
	for _, endpoint := range s.endpoints {
		s.tool("etcdctl", "--endpoints="+endpoint, "--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem", "defrag")
	}
	return ": " + load.stop(s.cluster)
}

func (s *story) restore() string {
	before := list(s.configMaps, metav1.ListOptions{})
	file := s.file("snapshot.db")
	s.tool("etcdctl", "--endpoints="+s.endpoints[0], "--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem", "snapshot", "save", file)
	createMany(s.configMaps, configMaps, 100, "made", "too-late")
	last := now(s.configMaps)
	s.api.Stop()
	for _, m := range s.Members {
		m.Stop()
		must(os.RemoveAll(m.DataDir))
		// What the snapshot lacks has had revisions too: new ones begin beyond them, and who knows an old one has to list anew.
		s.tool("etcdutl", "snapshot", "restore", file, "--bump-revision=1000000", "--mark-compacted",
			"--name="+m.Name, "--initial-advertise-peer-urls="+m.PeerURL, "--initial-cluster="+s.InitialCluster(), "--data-dir="+m.DataDir)
	}
	s.Start()
	s.startAPI()
	after := list(s.configMaps, metav1.ListOptions{})
	check(len(after.Items) == len(before.Items), "%d configmaps became %d", len(before.Items), len(after.Items))
	for n := range after.Items {
		check(number(&after.Items[n]) == number(&before.Items[n]), "%s has changed", after.Items[n].GetName())
	}
	check(revisionOf(after.GetResourceVersion()) > revisionOf(last), "revision %s came after %s", after.GetResourceVersion(), last)
	stream, err := s.secrets.Watch(background, metav1.ListOptions{ResourceVersion: last})
	if err == nil {
		event := <-stream.ResultChan()
		err = apierrors.FromObject(event.Object)
	}
	check(apierrors.IsResourceExpired(err) || apierrors.IsGone(err), "a watch goes on from before the restore: %v", err)
	load := startLoad(s.cluster)
	await("it goes on", func() bool { return load.writes.Load() > 200 })
	return ": " + load.stop(s.cluster)
}

func (s *story) end() string {
	s.cluster.stop()
	return ""
}
