package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	objects  = "/registry/"
	password = "password"
	// Lease IDs: one that holds every object, and the first of those that hold none.
	objectsLease, idleLeases = 1, 1000
	// Calls with a password hash or a sync of the whole file are repeated this many times less.
	rarely = 20
)

// A stage is a loaded cluster on which every kind of call is timed. All calls go to the member that led at the start.
type stage struct {
	*cluster
	at     *member
	client *clientv3.Client
	// The IDs of that member and of another.
	own, other uint64
	value      string
	// The revision of the first object.
	loaded  int64
	counter int
	// What the preparation of a call has made for it.
	name         string
	id, revision int64
	learner      uint64
	peerURL      string
	// It is set while authentication is on.
	token string
}

// A step says how a call is repeated.
type step struct {
	// It runs before each call, and its CPU time is not counted.
	before func(*stage)
	isRare bool
}

func newStage(r run) *stage {
	check(!r.has("tls"), "the commands and logins of this scenario have no certificates")
	s := &stage{cluster: startCluster(r, 3)}
	at := s.leader()
	s.at, s.client = s.members[at], s.members[at].client
	s.own = must(s.client.Status(background, s.at.ClientURL)).Header.MemberId
	s.other = must(s.client.Status(background, s.members[(at+1)%3].ClientURL)).Header.MemberId
	s.value = mixedValue(r.number("value"))
	count := r.number("objects")
	s.grant(objectsLease)
	concurrently(20, count/5, func(n int) { s.grant(int64(idleLeases + n)) })
	s.loaded = must(s.client.Put(background, "value", s.value)).Header.Revision + 1
	s.inBatches(count, min(100, 1+1_000_000/r.number("bytes")), func(n int) clientv3.Op {
		return clientv3.OpPut(podKey(n), mixedValue(r.number("bytes")), clientv3.WithLease(objectsLease))
	})
	must(s.client.Put(background, objects+"~", lastValue))
	for _, name := range []string{"root", "reader"} {
		must(s.client.UserAdd(background, name, password))
		must(s.client.RoleAdd(background, name))
		must(s.client.UserGrantRole(background, name, name))
	}
	for n := range 1 + count/50 {
		name := fmt.Sprint("standing-", n)
		must(s.client.UserAddWithOptions(background, name, "", &clientv3.UserAddOptions{NoPassword: true}))
		must(s.client.RoleAdd(background, name))
		must(s.client.UserGrantRole(background, "reader", name))
		must(s.client.RoleGrantPermission(background, "reader", podKey(n), "", clientv3.PermissionType(clientv3.PermRead)))
	}
	s.addLearner()
	s.removeLearner()
	return s
}

// lastValue marks the end of a watch's history, in every output format.
const lastValue = "the last of all objects!"

// mixedValue is text and then random bytes, in equal parts.
func mixedValue(bytes int) string {
	return podValue(bytes-bytes/2) + strings.Repeat(noise, 1+bytes/len(noise))[:bytes/2]
}

// repeat returns what each call has measured.
func (s *stage) repeat(step step, call func() float64) (results []float64) {
	calls := s.number("times")
	if step.isRare {
		calls = max(calls/rarely, 1)
	}
	for range calls {
		s.counter++
		s.name, s.id = fmt.Sprint("name-", s.counter), int64(1_000_000+s.counter)
		if step.before != nil {
			step.before(s)
			s.settle()
		}
		results = append(results, call())
	}
	return results
}

// settle gives the followers time for their part of a write, which the response does not wait for.
func (s *stage) settle() {
	time.Sleep(time.Millisecond + time.Duration(len(s.value))*20*time.Nanosecond)
}

// isSelected applies the flag -only.
func isSelected(name string) bool {
	return slices.ContainsFunc(strings.Split(*only, ","), func(word string) bool { return strings.Contains(name, word) })
}

func (s *stage) grant(id int64) {
	must(clientv3.RetryLeaseClient(s.client).LeaseGrant(background, &etcdserverpb.LeaseGrantRequest{ID: id, TTL: 3600}))
}

func (s *stage) grantLease() { s.grant(s.id) }
func (s *stage) putValue() {
	s.revision = must(s.client.Put(background, s.name, s.value)).Header.Revision
}
func (s *stage) addRole() { must(s.client.RoleAdd(background, s.name)) }

func (s *stage) addUser() {
	must(s.client.UserAddWithOptions(background, s.name, "", &clientv3.UserAddOptions{NoPassword: true}))
}

func (s *stage) addUserWithRole() {
	s.addUser()
	must(s.client.UserGrantRole(background, s.name, "reader"))
}

func (s *stage) addPermission() {
	must(s.client.RoleGrantPermission(background, "reader", s.name, "", clientv3.PermissionType(clientv3.PermRead)))
}

// holdKey makes the key of a lock's or an election's holder.
func (s *stage) holdKey() {
	s.grantLease()
	s.revision = must(s.client.Put(background, s.heldKey(), s.value, clientv3.WithLease(clientv3.LeaseID(s.id)))).Header.Revision
}

func (s *stage) heldKey() string { return fmt.Sprintf("%s/%x", s.name, s.id) }

func (s *stage) addLearner() {
	s.removeLearner()
	s.learner = addLearner(s.client, s.peerURL)
}

// startLearner adds a learner that runs, and waits until it has caught up.
func (s *stage) startLearner() {
	s.addLearner()
	m := s.Add(s.binary("etcd"))
	m.PeerURL, m.ListenPeerURL, m.Flags = s.peerURL, s.peerURL, []string{"--initial-cluster-state=existing"}
	// It then publishes its name, in a later entry.
	applied := must(s.client.Status(background, s.at.ClientURL)).RaftIndex
	m.Start()
	client := s.connect(&member{Member: m})
	m.Await("has caught up", func() bool {
		status, err := client.Status(background, m.ClientURL)
		return err == nil && status.RaftAppliedIndex > applied
	})
}

// removeLearner removes any fourth member, and chooses the next one's URL. With the same URL in the same second, that would get the
// removed ID.
func (s *stage) removeLearner() {
	for _, m := range s.Members[3:] {
		m.Kill()
		noError(os.RemoveAll(m.DataDir))
	}
	for _, m := range must(s.client.MemberList(background)).Members {
		if slices.Contains(m.PeerURLs, s.peerURL) {
			removeMember(s.client, m.ID)
		}
	}
	s.Members, s.peerURL = s.Members[:3], "http://"+s.ReserveAddress()
}

func (s *stage) lead() {
	s.removeLearner()
	if leader := s.members[s.leader()]; leader != s.at {
		must(leader.client.MoveLeader(background, s.own))
		await("the leader is back", func() bool { return must(s.client.Status(background, s.at.ClientURL)).Leader == s.own })
	}
}

func (s *stage) isAuthOn() bool {
	_, err := s.client.Get(background, "any")
	check(err == nil || err == rpctypes.ErrUserEmpty, "%v", err)
	return err != nil
}

func (s *stage) enableAuth() {
	if !s.isAuthOn() {
		must(s.client.AuthEnable(background))
	}
	s.token = must(s.client.Authenticate(background, "root", password)).Token
}

func (s *stage) disableAuth() {
	if s.token = ""; s.isAuthOn() {
		config := clientv3.Config{Endpoints: s.client.Endpoints(), Username: "root", Password: password, Logger: s.client.GetLogger()}
		root := must(clientv3.New(config))
		defer root.Close()
		must(root.AuthDisable(background))
	}
}
