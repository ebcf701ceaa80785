package main

import (
	"context"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	tickKey        = "tick"
	quietKey       = "quiet"
	electionSource = "election"
	// Node's library adds the prefix "election/" to a name.
	electionName = "election/e"
	candidateKey = electionName + "/1"
	tickInterval = time.Second
)

// A source writes the events that the clients' streams must deliver, through a member without a fault.
type source struct {
	*clientv3.Client
	proclamations int
}

func retry(what string, attempt func(context.Context) error) {
	await(what, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		return attempt(ctx) == nil
	})
}

// write changes the keys and proclaims the next value. It returns the revision after the write.
func (s *source) write(keys ...string) (revision int64) {
	retry("an event is written", func(ctx context.Context) (err error) {
		revision, err = s.tryWrite(ctx, keys...)
		return err
	})
	return revision
}

// tryWrite can be repeated after a timeout. The comparison keeps an earlier attempt from repeating or reordering a proclamation.
func (s *source) tryWrite(ctx context.Context, keys ...string) (revision int64, err error) {
	operations := []clientv3.Op{clientv3.OpPut(candidateKey, strconv.Itoa(s.proclamations+1))}
	for _, key := range keys {
		operations = append(operations, clientv3.OpPut(key, ""))
	}
	isNext := clientv3.Compare(clientv3.Version(candidateKey), "=", s.proclamations)
	response, err := s.Txn(ctx).If(isNext).Then(operations...).Commit()
	if err != nil {
		return 0, err
	}
	s.proclamations++
	return response.Header.Revision, nil
}

// tick writes events until the context ends.
func (s *source) tick(ctx context.Context, compacts bool) {
	for next := time.Now(); sleepUntil(ctx, next); next = time.Now().Add(tickInterval) {
		attempt, cancel := context.WithTimeout(context.Background(), time.Second)
		if revision, err := s.tryWrite(attempt, tickKey); err == nil && compacts {
			_, _ = s.Compact(attempt, revision)
		}
		cancel()
	}
}

// positions returns the number of the last event of each source.
func (s *source) positions() map[string]int {
	return map[string]int{tickKey: s.version(tickKey), quietKey: s.version(quietKey), electionSource: s.proclamations}
}

func (s *source) version(key string) (version int) {
	retry("the key is read", func(ctx context.Context) error {
		response, err := s.Get(ctx, key)
		if err == nil && len(response.Kvs) > 0 {
			version = int(response.Kvs[0].Version)
		}
		return err
	})
	return version
}

func (s *source) hasExpired(lease int64) (expired bool) {
	retry("the lease is read", func(ctx context.Context) error {
		response, err := s.TimeToLive(ctx, clientv3.LeaseID(lease))
		expired = err == nil && response.TTL < 0
		return err
	})
	return expired
}
