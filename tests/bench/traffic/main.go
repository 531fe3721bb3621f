// The clients of the benchmarks of full clusters. Clients in Python would take much CPU time from the nodes.
//
// It reads orders from its input, and answers each with a report. Both are lines of JSON.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	callers = 8
	period  = 5 * time.Millisecond
	// A key has one of this many values, so a read can be checked and an overwrite changes it.
	versions = 16
	// A year, so that the keys of a kept folder do not expire.
	ttlHours  = 365 * 24
	batchKeys = 1000
	slotCount = 16384
	// It ends the wait for a reply that will never come.
	replyLimit = time.Minute
	// A copy lives longer by the time of its transmission, which may include a node's pause.
	// The TTLs of two versions differ by an hour or more.
	expiryGapMaxMs = 10_000
)

var (
	valuesFile = flag.String("values", "", "a file with one value in each line")
	database   = flag.String("database", "0", "the database of all keys")
	hashes     = flag.Bool("hashes", false, "store hashes instead of strings")
	values     []string
)

type order struct {
	Verb string
	// For a fill and for a steady load, the owner of each slot. Otherwise the servers to use.
	Addresses []string
	// The numbers of the keys.
	From, To, Step int
	Shape          shape
}

type report struct {
	Requests int     `json:"requests"`
	Misses   int     `json:"misses"`
	Errors   int     `json:"errors"`
	Wrong    int     `json:"wrong"`
	Example  string  `json:"example"`
	Compared int     `json:"compared"`
	P99      float64 `json:"p99_ms"`
	Longest  float64 `json:"longest_ms"`
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func name(key int) string { return "row:" + strconv.Itoa(1e12 + key)[1:] }

func value(key, version int) string { return values[(key*7919+version)%len(values)] }

func isValueOf(key int, found string) bool {
	for version := 0; version < versions; version++ {
		if found == value(key, version) {
			return true
		}
	}
	return false
}

func slot(key int) int {
	var crc uint16
	for _, letter := range []byte(name(key)) {
		mixed := crc>>8 ^ uint16(letter)
		mixed ^= mixed >> 4
		crc = crc<<8 ^ mixed<<12 ^ mixed<<5 ^ mixed
	}
	return int(crc) % slotCount
}

// A client collects requests, and sends them as one pipeline.
type client struct {
	address  string
	socket   net.Conn
	input    *bufio.Reader
	output   []byte
	requests int
}

func (c *client) add(words ...string) {
	c.output = append(strconv.AppendInt(append(c.output, '*'), int64(len(words)), 10), "\r\n"...)
	for _, word := range words {
		c.output = append(strconv.AppendInt(append(c.output, '$'), int64(len(word)), 10), "\r\n"...)
		c.output = append(append(c.output, word...), "\r\n"...)
	}
	c.requests++
}

func (c *client) addWrite(key, version int) {
	ttl := strconv.Itoa((ttlHours + version) * 3600)
	if *hashes {
		c.add("HSET", name(key), "data", value(key, version), "version", strconv.Itoa(version))
		c.add("EXPIRE", name(key), ttl)
	} else {
		c.add("SET", name(key), value(key, version), "EX", ttl)
	}
}

func (c *client) addRead(key int) {
	if *hashes {
		c.add("HGET", name(key), "data")
	} else {
		c.add("GET", name(key))
	}
}

// readReply returns the contents of a bulk string, or else the reply's line.
func (c *client) readReply() (string, error) {
	line, err := c.input.ReadSlice('\n')
	line = bytes.TrimSpace(line)
	if err != nil || line[0] != '$' || line[1] == '-' {
		return string(line), err
	}
	length, err := strconv.Atoi(string(line[1:]))
	if err != nil {
		return "", err
	}
	body := make([]byte, length+2)
	_, err = io.ReadFull(c.input, body)
	return string(body[:length]), err
}

// exchange sends the requests, and returns their replies. It connects if need be.
func (c *client) exchange() (replies []string, err error) {
	output, requests := c.output, c.requests
	c.output, c.requests = c.output[:0], 0
	if c.socket == nil {
		if c.socket, err = net.Dial("tcp", c.address); err != nil {
			return nil, err
		}
		c.input = bufio.NewReaderSize(c.socket, 1<<16)
		// nutcracker knows no SELECT.
		if *database != "0" {
			fmt.Fprintf(c.socket, "SELECT %s\r\n", *database)
			if reply, err := c.readReply(); reply != "+OK" {
				c.close()
				return nil, fmt.Errorf("SELECT has failed: %s %v", reply, err)
			}
		}
	}

	c.socket.SetDeadline(time.Now().Add(replyLimit))
	_, err = c.socket.Write(output)
	replies = make([]string, requests)
	for i := 0; i < requests && err == nil; i++ {
		replies[i], err = c.readReply()
	}
	if err != nil {
		c.close()
	}
	return replies, err
}

func (c *client) close() {
	if c.socket != nil {
		c.socket.Close()
		c.socket = nil
	}
}

func firstError(replies []string) error {
	for _, reply := range replies {
		if strings.HasPrefix(reply, "-") {
			return errors.New(reply)
		}
	}
	return nil
}

// withoutOOM drops the refusals of a full Redis, which has one now and then although it may evict.
func withoutOOM(replies []string) []string {
	return slices.DeleteFunc(replies, func(reply string) bool { return strings.HasPrefix(reply, "-OOM") })
}

func (o order) keysByOwner() map[string][]int {
	keys := map[string][]int{}
	for key := o.From; key < o.To; key++ {
		address := o.Addresses[slot(key)]
		keys[address] = append(keys[address], key)
	}
	return keys
}

// fill writes each key straight to its owner.
func fill(o order) {
	var running sync.WaitGroup
	for address, keys := range o.keysByOwner() {
		running.Add(1)
		go func(owner client, keys []int) {
			defer running.Done()
			defer owner.close()
			for batch := range slices.Chunk(keys, batchKeys) {
				for _, key := range batch {
					owner.addWrite(key, 0)
				}
				replies, err := owner.exchange()
				must(err)
				must(firstError(withoutOOM(replies)))
			}
		}(client{address: address}, keys)
	}
	running.Wait()
}

// A tally collects the outcomes of all callers for the next report.
type tally struct {
	lock   sync.Mutex
	waits  []float64
	counts report
}

// A read is a key with the reply to its GET or HGET.
type read struct {
	key   int
	reply string
}

// record counts one pipeline.
func (t *tally) record(requests int, wait time.Duration, reads []read, err error) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.counts.Requests += requests
	t.waits = append(t.waits, wait.Seconds()*1000)
	if err != nil {
		t.counts.Errors++
		t.counts.Example = err.Error()
		return
	}

	for _, r := range reads {
		if r.reply == "$-1" {
			t.counts.Misses++
		} else if !isValueOf(r.key, r.reply) {
			t.counts.Wrong++
			t.counts.Example = name(r.key) + " is " + r.reply
		}
	}
}

// takeReport covers the requests since the last report.
func (t *tally) takeReport() report {
	t.lock.Lock()
	result, waits := t.counts, t.waits
	t.counts, t.waits = report{}, nil
	t.lock.Unlock()

	if count := len(waits); count > 0 {
		slices.Sort(waits)
		result.P99, result.Longest = waits[count*99/100], waits[count-1]
	}
	return result
}

// The traffic has 80 % reads, 10 % overwrites and 10 % new keys.
type traffic struct {
	// Each request holds it for reading, so a change of the route waits for those in flight.
	routeLock sync.RWMutex
	route     order
	tally     *tally

	lock    sync.Mutex
	newKeys int
	written []int
}

func (t *traffic) run(caller int) {
	var c client
	time.Sleep(period * time.Duration(caller) / callers)
	for range time.Tick(period) {
		t.routeLock.RLock()
		if addresses := t.route.Addresses; len(addresses) > 0 {
			if address := addresses[caller%len(addresses)]; address != c.address {
				c.close()
				c.address = address
			}
			t.request(&c)
		}
		t.routeLock.RUnlock()
	}
}

func (t *traffic) request(c *client) {
	key, dice := rand.Intn(t.route.To), rand.Intn(10)
	isRead := dice >= 2
	if isRead {
		c.addRead(key)
	} else {
		t.lock.Lock()
		if dice == 0 {
			key = t.route.To + t.newKeys
			t.newKeys++
		}
		t.written = append(t.written, key)
		t.lock.Unlock()
		c.addWrite(key, rand.Intn(versions))
	}

	began := time.Now()
	replies, err := c.exchange()
	wait := time.Since(began)

	var reads []read
	if isRead && err == nil {
		reads = []read{{key, replies[0]}}
	}
	t.tally.record(1, wait, reads, errors.Join(err, firstError(replies)))
}

// areEqual compares two pairs of replies, each with a value and its expiry time.
func areEqual(one, other []string) bool {
	first, err := strconv.Atoi(one[1][1:])
	must(err)
	second, err := strconv.Atoi(other[1][1:])
	must(err)
	return one[0] == other[0] && max(first-second, second-first) <= expiryGapMaxMs
}

// unequal returns the keys that do not have the same value and expiry time at exactly two nodes.
func unequal(addresses []string, keys []int) (found []int, example string) {
	nodes := make([]*client, len(addresses))
	for i, address := range addresses {
		nodes[i] = &client{address: address}
		defer nodes[i].close()
	}
	for batch := range slices.Chunk(keys, batchKeys) {
		copies := make([][][]string, len(batch))
		for _, node := range nodes {
			node.add("READONLY")
			for _, key := range batch {
				node.addRead(key)
				node.add("PEXPIRETIME", name(key))
			}
			replies, err := node.exchange()
			must(err)
			for i := range batch {
				if pair := replies[1+2*i:][:2]; firstError(pair) == nil {
					copies[i] = append(copies[i], pair)
				}
			}
		}
		for i, key := range batch {
			if len(copies[i]) != 2 || !areEqual(copies[i][0], copies[i][1]) {
				found = append(found, key)
				example = fmt.Sprintf("%s has the copies %.40q", name(key), copies[i])
			}
		}
	}
	return found, example
}

// compare holds the traffic, and reads the keys that it has written and those of the order.
func (t *traffic) compare(o order) report {
	t.routeLock.Lock()
	defer t.routeLock.Unlock()
	keys := slices.Clone(t.written)
	for key := o.From; key < o.To; key += o.Step {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	keys = slices.Compact(keys)

	// A key may be evicted between the reads of its two copies, so a difference must show twice.
	suspects, _ := unequal(o.Addresses, keys)
	wrong, example := unequal(o.Addresses, suspects)
	return report{Compared: len(keys), Wrong: len(wrong), Example: example}
}

func main() {
	flag.Parse()
	text, err := os.ReadFile(*valuesFile)
	must(err)
	values = strings.Split(string(text), "\n")

	var outcomes tally
	t := traffic{tally: &outcomes}
	s := steady{tally: &outcomes}
	// The timers of these callers would disturb the pace of a steady load.
	startCallers := sync.OnceFunc(func() {
		for caller := 0; caller < callers; caller++ {
			go t.run(caller)
		}
	})
	for orders := json.NewDecoder(os.Stdin); orders.More(); {
		var o order
		var result report
		must(orders.Decode(&o))
		switch o.Verb {
		case "fill":
			fill(o)
		case "route":
			t.routeLock.Lock()
			t.route = o
			t.routeLock.Unlock()
			startCallers()
		case "start":
			s.start(o)
		case "stop":
			s.stop()
		case "report":
			result = outcomes.takeReport()
		case "compare":
			result = t.compare(o)
		default:
			log.Fatal("unknown order: ", o.Verb)
		}
		must(json.NewEncoder(os.Stdout).Encode(result))
	}
}
