package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

// A controlPlane is a real API server, scheduler and controller manager on one member. kwok imitates the kubelets.
type controlPlane struct {
	*cluster
	address   string
	http      *http.Client
	apiServer *harness.Process

	mutex  sync.Mutex
	totals map[string]float64
}

// calibrate measures what a real control plane asks of the store. The shape of the scenario nodes comes from it.
func calibrate(r run) (figures []figure) {
	check(*kubernetesDir != "", "this scenario needs -kubernetes")
	p := startControlPlane(r)
	defer p.Close()
	nodes, pods := r.number("nodes"), r.number("pods")
	report := func(subject string, count float64, change map[string]float64, names ...string) {
		for _, name := range names {
			figures = append(figures, figure{name + " per " + subject, change[name] / count})
		}
	}

	concurrently(8, nodes, func(n int) { p.request("POST", "/api/v1/nodes", fakeNode(n)) })
	await("every node has a Lease", func() bool { return p.count(leasePrefix) == nodes })
	p.awaitQuiet("Node writes")
	idle := p.change(func() { time.Sleep(r.duration()) })
	report("node and minute", float64(nodes)*r.duration().Minutes(), idle, "Lease writes", "Lease bytes", "Node writes", "reads")

	perPod := []string{"Pod writes", "Pod deletes", "Pod bytes", "Event writes", "Event bytes", "other writes", "other bytes", "reads"}
	const deployments = "/apis/apps/v1/namespaces/default/deployments"
	scale := func(replicas int, request func(name string)) map[string]float64 {
		return p.change(func() {
			for n := range pods / podsPerDeployment {
				request(fmt.Sprint("app-", n))
			}
			await("the pods have followed", func() bool { return p.count(podPrefix) == pods/podsPerDeployment*replicas })
			p.awaitQuiet("Pod writes")
		})
	}
	started := scale(podsPerDeployment, func(name string) { p.request("POST", deployments, fakeDeployment(name)) })
	report("started pod", float64(pods), started, perPod...)

	figures = append(figures, figure{"watch streams", p.members[0].metric("etcd_debugging_mvcc_watch_stream_total")})
	p.apiServer.Kill()
	figures = append(figures, figure{"reads of a restarting API server", p.change(p.startAPIServer)["reads"]})

	deleted := scale(0, func(name string) { p.request("DELETE", deployments+"/"+name, nil) })
	report("deleted pod", float64(pods), deleted, perPod...)
	return figures
}

func startControlPlane(r run) *controlPlane {
	// All parties share one certificate, which makes its holder the administrator of Kubernetes.
	admin := &harness.Certificate{CommonName: "admin", Organization: []string{"system:masters"}}
	c := &cluster{Cluster: harness.New(harness.Config{Dir: r.dir, LogDir: *logDir, TLS: admin}, r.binary("etcd")), run: r}
	c.members = []*member{{Member: c.Members[0]}}
	c.start()
	p := &controlPlane{cluster: c, address: c.ReserveAddress(), totals: map[string]float64{}}
	p.http = &http.Client{Transport: &http.Transport{TLSClientConfig: c.ClientTLS}}
	go p.countWrites(c.members[0].client.Watch(background, "/registry/", clientv3.WithPrefix()))
	p.startAPIServer()

	kubeconfig := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
		"clusters": [{"name": "c", "cluster": {"server": "https://%s", "certificate-authority": "ca.pem"}}],
		"users": [{"name": "u", "user": {"client-certificate": "cert.pem", "client-key": "key.pem"}}]}`, p.address)
	check(os.WriteFile(filepath.Join(c.Dir, "kubeconfig"), []byte(kubeconfig), 0o600) == nil, "cannot write the kubeconfig")
	for _, name := range []string{"kube-scheduler", "kube-controller-manager"} {
		c.Spawn(name, kubernetesFile(name), "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false", "--kube-api-qps=100")
	}
	// kwok looks for further settings in its home directory.
	c.Spawn("kwok", "env", "HOME="+c.Dir, kubernetesFile("kwok"), "--kubeconfig=kubeconfig", "--config="+kubernetesFile("stages.yaml"),
		"--manage-all-nodes", "--node-lease-duration-seconds=40", "--cidr=10.128.0.0/12")
	await("pods can be created", func() bool { return p.count("/registry/serviceaccounts/default/") > 0 })
	return p
}

func kubernetesFile(name string) string {
	return must(filepath.Abs(filepath.Join(*kubernetesDir, name)))
}

func (p *controlPlane) startAPIServer() {
	_, port, _ := net.SplitHostPort(p.address)
	p.apiServer = p.Spawn("kube-apiserver", kubernetesFile("kube-apiserver"),
		"--etcd-servers="+p.members[0].ClientURL, "--etcd-cafile=ca.pem", "--etcd-certfile=cert.pem", "--etcd-keyfile=key.pem",
		"--bind-address=127.0.0.1", "--secure-port="+port, "--advertise-address=192.0.2.1", "--service-cluster-ip-range=10.0.0.0/24",
		"--client-ca-file=ca.pem", "--tls-cert-file=cert.pem", "--tls-private-key-file=key.pem",
		"--service-account-issuer=bench", "--service-account-key-file=cert.pem", "--service-account-signing-key-file=key.pem")
	p.apiServer.Await("is ready", func() bool {
		response, err := p.http.Get("https://" + p.address + "/readyz")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
}

func (p *controlPlane) request(method, path string, body []byte) {
	request := must(http.NewRequest(method, "https://"+p.address+path, bytes.NewReader(body)))
	request.Header.Set("Content-Type", "application/json")
	response := must(p.http.Do(request))
	defer response.Body.Close()
	text := must(io.ReadAll(response.Body))
	check(response.StatusCode/100 == 2, "%s %s: %s", method, path, text)
}

// count is a transaction, so that it does not add to the control plane's reads.
func (p *controlPlane) count(prefix string) int {
	time.Sleep(200 * time.Millisecond)
	response := must(p.members[0].client.Txn(background).Then(clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Commit())
	return int(response.Responses[0].GetResponseRange().Count)
}

func (p *controlPlane) countWrites(responses clientv3.WatchChan) {
	kinds := map[string]string{"leases": "Lease", "pods": "Pod", "events": "Event", "minions": "Node"}
	for response := range responses {
		p.mutex.Lock()
		for _, event := range response.Events {
			kind, isKnown := kinds[strings.Split(string(event.Kv.Key), "/")[2]]
			if !isKnown {
				kind = "other"
			}
			p.totals[kind+" writes"]++
			p.totals[kind+" bytes"] += float64(len(event.Kv.Value))
			if event.Type == clientv3.EventTypeDelete {
				p.totals[kind+" deletes"]++
			}
		}
		p.mutex.Unlock()
	}
}

// change returns how much each total grows during the job.
func (p *controlPlane) change(job func()) map[string]float64 {
	change := map[string]float64{}
	add := func(sign float64) {
		change["reads"] += sign * harness.SumSeries(p.members[0].scrape(), `grpc_server_started_total{grpc_method="Range"`)
		p.mutex.Lock()
		defer p.mutex.Unlock()
		for name, total := range p.totals {
			change[name] += sign * total
		}
	}
	add(-1)
	job()
	add(1)
	return change
}

// awaitQuiet waits for longer than any of kwok's stages delays a write.
func (p *controlPlane) awaitQuiet(total string) {
	await("there are no more "+total, func() bool { return p.change(func() { time.Sleep(8 * time.Second) })[total] == 0 })
}

type jsonObject = map[string]any

func fakeNode(n int) []byte {
	resources := jsonObject{"cpu": "32", "memory": "256Gi", "pods": "110"}
	return must(json.Marshal(jsonObject{
		"apiVersion": "v1", "kind": "Node", "metadata": jsonObject{"name": fmt.Sprint("node-", n)},
		"status": jsonObject{"capacity": resources, "allocatable": resources},
	}))
}

// fakeDeployment has enough variables for pods of about 10 KB, most of which is their managed fields.
func fakeDeployment(name string) []byte {
	var variables []jsonObject
	for n := range 60 {
		variables = append(variables, jsonObject{"name": fmt.Sprint("SERVICE_ADDRESS_", n), "value": fmt.Sprint("service-", n, ".default.svc.cluster.local")})
	}
	labels := jsonObject{"app": name}
	pod := jsonObject{
		"metadata": jsonObject{"labels": labels},
		"spec":     jsonObject{"containers": []jsonObject{{"name": "app", "image": "registry.example/app:1", "env": variables}}},
	}
	return must(json.Marshal(jsonObject{
		"apiVersion": "apps/v1", "kind": "Deployment", "metadata": jsonObject{"name": name},
		"spec": jsonObject{"replicas": podsPerDeployment, "selector": jsonObject{"matchLabels": labels}, "template": pod},
	}))
}
