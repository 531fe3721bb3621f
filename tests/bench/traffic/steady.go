// The steady loads, for which tests/bench/cpu/cluster measures the servers' CPU time.
package main

import (
	"errors"
	"maps"
	"math/rand"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// No fill reaches this number.
const firstNewKey = 10_000_000_000

// A shape says what each connection of a steady load does.
type shape struct {
	Connections int `json:"connections"`
	Pipeline    int `json:"pipeline"`
	// The pause between the last reply and the next pipeline.
	PauseMs int `json:"pause_ms"`
	// All other requests are reads.
	NewPercent       int `json:"new_percent"`
	OverwritePercent int `json:"overwrite_percent"`
	// Each pipeline ends with a WAIT, which does not count as a request.
	HasWait bool `json:"has_wait"`
}

type steady struct {
	tally      *tally
	newKeys    atomic.Int64
	isStopping atomic.Bool
	running    sync.WaitGroup
}

// start spreads the connections over the owners. Each one uses only the keys of its owner.
func (s *steady) start(o order) {
	s.isStopping.Store(false)
	keys := o.keysByOwner()
	addresses := slices.Sorted(maps.Keys(keys))

	for number := 0; number < o.Shape.Connections; number++ {
		address := addresses[number%len(addresses)]
		s.running.Add(1)
		go s.call(o, address, keys[address])
	}
}

// stop returns when all requests have their replies.
func (s *steady) stop() {
	s.isStopping.Store(true)
	s.running.Wait()
}

func (s *steady) newKey(o order, address string) int {
	for {
		if key := firstNewKey + int(s.newKeys.Add(1)); o.Addresses[slot(key)] == address {
			return key
		}
	}
}

func (s *steady) call(o order, address string, keys []int) {
	defer s.running.Done()
	c := client{address: address}
	defer c.close()

	oldKey := func() int { return keys[rand.Intn(len(keys))] }
	var reads []read
	// The place of each read in the pipeline.
	var places []int
	for !s.isStopping.Load() {
		reads, places = reads[:0], places[:0]
		for place := 0; place < o.Shape.Pipeline; place++ {
			switch dice := rand.Intn(100); {
			case dice < o.Shape.NewPercent:
				c.addWrite(s.newKey(o, address), 0)
			case dice < o.Shape.NewPercent+o.Shape.OverwritePercent:
				c.addWrite(oldKey(), 0)
			default:
				key := oldKey()
				c.addRead(key)
				reads, places = append(reads, read{key: key}), append(places, place)
			}
		}
		if o.Shape.HasWait {
			c.add("WAIT", "1", "0")
		}

		began := time.Now()
		replies, err := c.exchange()
		wait := time.Since(began)

		if err == nil {
			for i, place := range places {
				reads[i].reply = replies[place]
			}
		}
		s.tally.record(o.Shape.Pipeline, wait, reads, errors.Join(err, firstError(withoutOOM(replies))))
		time.Sleep(time.Duration(o.Shape.PauseMs) * time.Millisecond)
	}
}
