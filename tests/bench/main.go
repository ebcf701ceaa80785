// Command bench compares Quorate with etcd under load from etcd's own Go client. See docs/reference/performance.md.
package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"quorate/tests/harness"
)

var (
	etcdDir       = flag.String("go", "", "directory with etcd's binaries; without it, only Quorate runs")
	quorateDir    = flag.String("ours", "", "directory with Quorate's binaries; without it, only etcd runs")
	wrapper       = flag.String("production", "", "the binary of tests/harness/production; by default the one in -ours")
	kubernetesDir = flag.String("kubernetes", "", "directory with the control plane's binaries, kwok, and its stages.yaml")
	rounds        = flag.Int("rounds", 5, "runs of each scenario on each side")
	dataDir       = flag.String("dir", "", "directory for the members' data; writes are counted on its block device, so nothing else should use that")
	logDir        = flag.String("logs", "", "directory in which the members' logs are kept")
	only          = flag.String("only", "", "in rpcs, routes and commands, only the rows that contain one of these comma-separated words")
	verbose       = flag.Bool("verbose", false, "report progress on standard error")
	chartFile     = flag.String("chart", "", "draw the first scenario in this SVG file")
	overheadFor   = flag.Duration("overhead", 0, "instead of scenarios, measure what quotas and the audit log cost, with this much load on each per round")
)

const usage = `usage: bench [-go DIR] [-ours DIR] [FLAG...] SCENARIO[,OPTION...]...
       bench -ours DIR -overhead DURATION [FLAG...]

Scenarios, with their default options:
  kubernetes,rate=600,seconds=18  the requests of three API servers, per second; the option verify adds 1,000 leases and paged
                                  lists, and fails if a lease is lost or a list is stale
  capacity,rate=200,seconds=12    the highest rate of those requests with a p99 of updates under 250 ms, searched from this rate
  leases,rate=1000,seconds=4      the highest rate of node Lease updates with a p99 under 50 ms, searched from this rate
  nodes,nodes=5000,members=3,seconds=1800
                                  the load of a Kubernetes cluster of so many nodes, whose API server restarts once. Further options:
                                  bytes=10000 per pod; churn, the pods replaced per second, by default 1.1% of the nodes;
                                  compact=300 and ttl=3600, the seconds between compactions and until Events expire;
                                  pace=100, the percentage of its requests that are sent, to a store of the full size;
                                  catch-up, the members' --snapshot-catchup-entries; cores, to which the members are pinned;
                                  disk, the MB/s of a volume for each member, with iops=3000;
                                  cache, each member's page cache as a percentage of its database, or memory, its limit in MiB;
                                  these two need root and cgroup v1
  compaction,nodes=1000,seconds=70
                                  the same load and options without that restart, and the p99 of each second's writes
  outages,nodes=5000,seconds=240  the same load and options, while the leader is killed and a follower is replaced;
                                  with away, a follower is instead killed and stays down for so many seconds
                                  These imitate Kubernetes with minor=37 or 38. From 38, which is the default of kubernetes and
                                  leases, gets use the cache, and watches want no previous values
  calibrate,nodes=100,pods=300,seconds=20
                                  what a real control plane asks of the store, with imitated kubelets; needs -kubernetes
  small,seconds=3                 100 clients put and get 256 bytes
  latency,rtt=20,seconds=1        single requests, with a round trip of so many milliseconds between members
  quiet,seconds=5                 the p99 of writes and linearizable reads at a follower: of one client, and at 200 requests a second
  slow-follower,delay=30,seconds=5
                                  one client's writes at a follower whose syncs take so many milliseconds longer, and before;
                                  needs the option fsync or production
  compaction-rate,objects=20000,bytes=10000,seconds=3
                                  the writes of 20 clients to three members while one old version of each object is compacted,
                                  and for so many seconds before and after
  churn,objects=2000,bytes=10000,cycles=30,percent=100
                                  the file of one member after so many compactions, each after updates of that part of its objects;
                                  with the option mixed, their sizes vary up to twice that
  rpcs,objects=1,bytes=256,value=256,times=100
                                  the CPU time of three members for each gRPC method. Ranges, watches and lists return so many
                                  objects of so many bytes, and single keys have the size of value
  routes                          the same for each route of the gateway
  commands,times=5                the CPU time of each of etcd's commands, with each output format, and otherwise the same options;
                                  the option checks adds etcdctl check, which takes minutes
  restart,megabytes=600           startup of one member after a clean stop
  crash,megabytes=600,disk=125    the same after SIGKILL, and the first list, on a volume of so many MB/s and iops=3000
  large,megabytes=15000,kilobytes=100,memory=2048,rate=250,watches=3,compact=300,seconds=1800
                                  one member with this much live data and MiB of memory, under updates, with watches of all
                                  objects and a compaction at this interval in seconds; needs root and cgroup v1
  replace,megabytes=10000,kilobytes=100,link=125,rate=50
                                  an empty member replaces one of three, over a link of so many MB/s, under updates
  backup,megabytes=2000,kilobytes=100
                                  the highest write rate of one member, the lag of its continuous backup, and restores
  etcdctl,calls=20                one etcdctl process per request
  growth/KIND,size=N,scale=1      the cost of one job of size times scale items; growth alone runs every kind

A volume imitates a cloud disk: reads and writes share its IOPS and bandwidth, and each then takes 1 ms. It needs root, /dev/fuse,
a loop device and mkfs.ext4. It keeps its data in memory, without the zeros, so nodes and outages then write blank values.

Kinds of growth, with their default size:
  watch-past 1000, watch-past-streams 10     watchers on one stream, or streams, read a history of events=100000
  watchers-leave 1000, watchers-cancel 1000  watchers end with their connection, or one by one
  compact 10000                              revisions are compacted
  emptied 10000, bulk 10000                  memory settle=60 seconds after keys are deleted, or loaded
  defrag-half 10000                          defragmentation after every second key is deleted
  lease-of-keys 1000, leases 1000            keys of one lease, or leases with one key, are revoked
  expiry 10000                               keys on leases of 1,000 each expire at once
  keys 100000, megabytes 100                 startup of a store, and seconds=3 each of gets, puts and pages
  catch-up 10000                             a follower that missed writes restarts under load

Options of every scenario:
  tls           mTLS for clients and peers
  fsync         every fsync takes 2 ms longer
  production    both, and a 2 ms round trip between members
  early-commit  Quorate runs with the feature gate EarlyCommit
`

// A figure is one measurement of one run.
type figure struct {
	name  string
	value float64
}

// A run is one scenario on one side.
type run struct {
	binaries, dir string
	options       map[string]string
	// Further flags of the members, with NAME for the member's name.
	flags []string
}

type scenario struct {
	measure  func(run) []figure
	defaults map[string]string
}

var scenarios = map[string]scenario{
	"kubernetes":      {kubernetes, map[string]string{"rate": "600", "seconds": "18", "minor": "38", "verify": off}},
	"capacity":        {capacity, map[string]string{"rate": "200", "seconds": "12", "minor": "37"}},
	"leases":          {leases, map[string]string{"rate": "1000", "seconds": "4", "minor": "38"}},
	"small":           {small, map[string]string{"seconds": "3"}},
	"latency":         {latency, map[string]string{"rtt": "20", "seconds": "1"}},
	"quiet":           {quiet, map[string]string{"seconds": "5"}},
	"slow-follower":   {slowFollower, map[string]string{"delay": "30", "seconds": "5"}},
	"compaction-rate": {compactionRate, map[string]string{"objects": "20000", "bytes": "10000", "seconds": "3"}},
	"churn":           {churn, map[string]string{"objects": "2000", "bytes": "10000", "cycles": "30", "percent": "100", "mixed": off}},
	"rpcs":            {rpcs, stageDefaults("100")},
	"routes":          {routes, stageDefaults("100")},
	"commands":        {commands, stageDefaults("5")},
	"restart":         {restart, map[string]string{"megabytes": "600"}},
	"crash":           {crash, map[string]string{"megabytes": "600", "disk": "125", "iops": "3000"}},
	"large": {large, map[string]string{
		"megabytes": "15000", "kilobytes": "100", "memory": "2048", "rate": "250", "watches": "3", "compact": "300", "seconds": "1800",
	}},
	"backup":     {backup, map[string]string{"megabytes": "2000", "kilobytes": "100"}},
	"replace":    {replace, map[string]string{"megabytes": "10000", "kilobytes": "100", "link": "125", "rate": "50"}},
	"nodes":      {nodes, trafficDefaults("5000", "1800")},
	"compaction": {compaction, trafficDefaults("1000", "70")},
	"outages":    {outages, trafficDefaults("5000", "240", "away")},
	"calibrate":  {calibrate, map[string]string{"nodes": "100", "pods": "300", "seconds": "20"}},
	"etcdctl":    {etcdctl, map[string]string{"calls": "20"}},
}

func stageDefaults(times string) map[string]string {
	return map[string]string{"objects": "1", "bytes": "256", "value": "256", "times": times, "checks": off}
}

func trafficDefaults(nodes, seconds string, further ...string) map[string]string {
	defaults := map[string]string{
		"nodes": nodes, "members": "3", "pace": "100", "bytes": "10000", "seconds": seconds, "compact": "300", "ttl": "3600", "minor": "37",
		"iops": "3000",
	}
	for _, option := range append(further, "catch-up", "churn", "disk", "cache", "memory", "cores") {
		defaults[option] = unset
	}
	return defaults
}

func (r run) number(option string) int { return must(strconv.Atoi(r.options[option])) }
func (r run) seconds(option string) time.Duration {
	return time.Duration(r.number(option)) * time.Second
}
func (r run) duration() time.Duration { return r.seconds("seconds") }
func (r run) isOurs() bool            { return r.binaries == *quorateDir }

// has reports whether a condition or an option without a default was given.
func (r run) has(option string) bool {
	value, named := r.options[option]
	if option == "tls" || option == "fsync" {
		return named || r.has("production")
	}
	return named && value != unset && value != off
}

const (
	// unset is the default of an option that has none.
	unset = "unset"
	// off is the default of an option without a value.
	off = "off"
)

func progress(format string, arguments ...any) {
	if *verbose {
		fmt.Fprintln(os.Stderr, time.Now().Format(time.TimeOnly), fmt.Sprintf(format, arguments...))
	}
}

func parse(argument string) (measure func(run) []figure, options map[string]string) {
	words := strings.Split(argument, ",")
	scenario, known := scenarios[words[0]]
	if !known {
		refuse("unknown scenario " + words[0])
	}
	options = maps.Clone(scenario.defaults)
	for _, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		number, err := strconv.ParseFloat(value, 64)
		isNumber := options[name] != "" && options[name] != off && err == nil && number > 0 && (name == "scale" || strings.Trim(value, "0123456789") == "")
		isOwn := options[word] == off
		if !isNumber && !isOwn && !slices.Contains([]string{"tls", "fsync", "production", "early-commit"}, word) {
			refuse(fmt.Sprintf("invalid option %s of %s", word, words[0]))
		}
		options[name] = value
	}
	r := run{options: options}
	if r.has("cache") && r.has("memory") {
		refuse("the options cache and memory exclude each other")
	}
	if strings.Contains(argument, ",iops=") && !r.has("disk") {
		refuse("the option iops needs the option disk")
	}
	return scenario.measure, options
}

// expand replaces growth with each of its kinds.
func expand(arguments []string) (expanded []string) {
	for _, argument := range arguments {
		if name, _, _ := strings.Cut(argument, ","); name != "growth" {
			expanded = append(expanded, argument)
			continue
		}
		for _, g := range growthScenarios {
			expanded = append(expanded, strings.Replace(argument, "growth", "growth/"+g.name, 1))
		}
	}
	return expanded
}

func refuse(reason string) {
	fmt.Fprintln(os.Stderr, reason)
	flag.Usage()
	os.Exit(2)
}

func main() {
	if len(os.Args) == 4 && os.Args[1] == volumeCommand {
		serveVolume(os.Args[2], must(strconv.Atoi(os.Args[3])))
		return
	}
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage, "\nFlags:\n")
		flag.PrintDefaults()
	}
	flag.Parse()
	// etcd needs minutes to open the largest stores.
	harness.Timeout = 15 * time.Minute
	if *overheadFor >= turnLength && *quorateDir != "" && *rounds > 0 {
		overhead(*overheadFor)
		return
	}
	if *quorateDir+*etcdDir == "" || flag.NArg() == 0 || *rounds < 1 {
		refuse("-go or -ours, a scenario and at least one round are required")
	}
	if *chartFile != "" && (*etcdDir == "" || *quorateDir == "") {
		refuse("a chart needs both -go and -ours")
	}
	for _, argument := range expand(flag.Args()) {
		parse(argument)
	}
	fmt.Print(tableHead)
	for n, argument := range expand(flag.Args()) {
		rows := compare(argument)
		printRows(argument, rows)
		if n == 0 && *chartFile != "" {
			check(os.WriteFile(*chartFile, chart(rows), 0o644) == nil, "cannot write %s", *chartFile)
		}
	}
}

// afterScenario holds the cleanups of whatever a scenario keeps between its rounds.
var afterScenario []func()

// compare alternates which side goes first, so that a drift of the machine favors neither.
func compare(argument string) (rows []row) {
	measure, options := parse(argument)
	defer func() {
		for _, cleanup := range afterScenario {
			cleanup()
		}
		afterScenario = nil
	}()
	for round := range *rounds {
		for turn := range 2 {
			side := (round + turn) % 2
			binaries := []string{*etcdDir, *quorateDir}[side]
			if binaries == "" {
				continue
			}
			progress("%s, round %d, %s", argument, round+1, sides[side].name)
			for _, figure := range inNewDirectory(measure, run{binaries: binaries, options: options}) {
				n := slices.IndexFunc(rows, func(r row) bool { return r.name == figure.name })
				if n < 0 {
					n, rows = len(rows), append(rows, row{name: figure.name})
				}
				rows[n].values[side] = append(rows[n].values[side], figure.value)
			}
		}
	}
	return rows
}

func inNewDirectory(measure func(run) []figure, r run) []figure {
	r.dir = must(os.MkdirTemp(*dataDir, "bench"))
	defer os.RemoveAll(r.dir)
	return measure(r)
}

func must[T any](value T, err error) T { return harness.Must(value, err) }

func noError(err error) { check(err == nil, "%v", err) }

var check, await = harness.Check, harness.Await
