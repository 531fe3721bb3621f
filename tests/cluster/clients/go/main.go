// The clients go-redis, rueidis and redigo with redisc, all at once and with their defaults: clients CLUSTER SINGLE...,
// each as HOST:PORT. availability.rs describes the phases, and sentinel.rs those of: clients [anonymous-]sentinel PORTS.
// frozen_host.rs describes: clients frozen PORTS.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/mna/redisc"
	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

const (
	keys          = 10_000
	sample        = 200
	callLimit     = 3 * time.Second
	recoveryLimit = 30 * time.Second
	// Between two keys, so that the clients leave some time to the servers.
	pause = time.Millisecond
)

type client struct {
	name string
	get  func(key string) (string, error)
	set  func(key, value string) error
}

var (
	filled, served, done sync.WaitGroup
	errorsAllowed        atomic.Bool
	// The time when standard input ended, or nil.
	inputEnded atomic.Pointer[time.Time]
)

func (c client) fill(count int) error {
	for number := range count {
		key := fmt.Sprint("k", number)
		if err := c.set(key, "v"+key); err != nil {
			return fmt.Errorf("SET %s: %w", key, err)
		}
	}
	return nil
}

// exchange reads each key and writes it again. It returns the longest time that this took.
func (c client) exchange(count int) (longest time.Duration, err error) {
	for number := range count {
		began, key := time.Now(), fmt.Sprint("k", number)
		if value, err := c.get(key); err != nil || value != "v"+key {
			return longest, fmt.Errorf("GET %s: %q, %w", key, value, err)
		}
		if err := c.set(key, "v"+key); err != nil {
			return longest, fmt.Errorf("SET %s: %w", key, err)
		}
		longest = max(longest, time.Since(began))
		time.Sleep(pause)
	}
	return longest, nil
}

// must ends the program if a call has failed or took too long.
func (c client) must(longest time.Duration, err error) {
	if err != nil {
		log.Fatalf("%s: %v", c.name, err)
	}
	if os.Getenv("LARDER_TEST_NIGHTLY") != "" && longest > callLimit {
		log.Fatalf("%s: a call took %v", c.name, longest)
	}
}

func (c client) run() {
	c.must(0, c.fill(keys))
	filled.Done()
	var longest time.Duration
	for longest == 0 || !errorsAllowed.Load() {
		took, err := c.exchange(keys)
		c.must(took, err)
		longest = max(longest, took)
	}
	fmt.Printf("%s: longest call %.3f s\n", c.name, longest.Seconds())
	served.Done()
	for !c.recovers() {
	}
	done.Done()
}

// recovers tries some keys on all nodes. It returns whether they work and standard input had ended before.
func (c client) recovers() bool {
	ended := inputEnded.Load()
	err := c.fill(sample)
	if err == nil {
		_, err = c.exchange(sample)
	}
	if ended != nil && time.Since(*ended) > recoveryLimit {
		log.Fatalf("%s: no recovery within %v: %v", c.name, recoveryLimit, err)
	}
	return ended != nil && err == nil
}

func goRedis(address string, cluster bool) client {
	var r goredis.Cmdable = goredis.NewClient(&goredis.Options{Addr: address})
	if cluster {
		r = goredis.NewClusterClient(&goredis.ClusterOptions{Addrs: []string{address}})
	}
	return goRedisClient(r)
}

func goRedisClient(r goredis.Cmdable) client {
	ctx := context.Background()
	return client{
		"go-redis",
		func(key string) (string, error) { return r.Get(ctx, key).Result() },
		func(key, value string) error { return r.Set(ctx, key, value, 0).Err() },
	}
}

// rueidis recognizes a cluster by the server's answers.
func rueidisClient(option rueidis.ClientOption) client {
	r, err := rueidis.NewClient(option)
	if err != nil {
		log.Fatalf("rueidis: %v", err)
	}
	ctx := context.Background()
	return client{
		"rueidis",
		func(key string) (string, error) { return r.Do(ctx, r.B().Get().Key(key).Build()).ToString() },
		func(key, value string) error { return r.Do(ctx, r.B().Set().Key(key).Value(value).Build()).Error() },
	}
}

func redigo(address string, cluster bool) client {
	pool := func(address string, options ...redis.DialOption) (*redis.Pool, error) {
		dial := func() (redis.Conn, error) { return redis.Dial("tcp", address, options...) }
		return &redis.Pool{Dial: dial, MaxIdle: 4}, nil
	}
	single, _ := pool(address)
	connect := func() (redis.Conn, error) { return single.Get(), nil }
	if cluster {
		nodes := &redisc.Cluster{StartupNodes: []string{address}, CreatePool: pool}
		connect = func() (redis.Conn, error) { return redisc.RetryConn(nodes.Get(), 16, 100*time.Millisecond) }
	}
	do := func(command string, arguments ...any) (any, error) {
		connection, err := connect()
		if err != nil {
			return nil, err
		}
		defer connection.Close()
		return connection.Do(command, arguments...)
	}
	return client{
		"redigo",
		func(key string) (string, error) { return redis.String(do("GET", key)) },
		func(key, value string) error {
			_, err := do("SET", key, value)
			return err
		},
	}
}

func connect(address string, cluster bool) []client {
	option := rueidis.ClientOption{InitAddress: []string{address}}
	return []client{goRedis(address, cluster), rueidisClient(option), redigo(address, cluster)}
}

func throughSentinel(addresses []string, sentinelPassword string) []client {
	return []client{
		goRedisClient(goredis.NewFailoverClient(&goredis.FailoverOptions{
			MasterName:       "mymaster",
			SentinelAddrs:    addresses,
			Password:         "secret",
			SentinelPassword: sentinelPassword,
		})),
		rueidisClient(rueidis.ClientOption{
			InitAddress: addresses,
			Password:    "secret",
			Sentinel:    rueidis.SentinelOption{MasterSet: "mymaster", Password: sentinelPassword},
		}),
	}
}

func withTimeouts(addresses []string) client {
	return goRedisClient(goredis.NewClusterClient(&goredis.ClusterOptions{
		Addrs:                      addresses,
		DialTimeout:                time.Second,
		ReadTimeout:                time.Second,
		ClusterStateReloadInterval: time.Second,
	}))
}

// awaitRecovery writes some keys. After the end of standard input, it tries them until they work.
func awaitRecovery(clients ...client) {
	for _, c := range clients {
		c.must(0, c.fill(sample))
	}
	fmt.Println("filled")
	_, _ = io.Copy(io.Discard, os.Stdin)
	now := time.Now()
	inputEnded.Store(&now)
	for _, c := range clients {
		for !c.recovers() {
		}
	}
	fmt.Println("go: ok")
}

func main() {
	if password, ok := map[string]string{"sentinel": "secret", "anonymous-sentinel": ""}[os.Args[1]]; ok {
		awaitRecovery(throughSentinel(strings.Split(os.Args[2], ","), password)...)
		return
	}
	if os.Args[1] == "frozen" {
		awaitRecovery(withTimeouts(strings.Split(os.Args[2], ",")))
		return
	}
	for _, address := range os.Args[2:] {
		for _, c := range connect(address, false) {
			c.must(0, c.fill(sample))
			c.must(c.exchange(sample))
		}
	}
	clients := connect(os.Args[1], true)
	for _, group := range []*sync.WaitGroup{&filled, &served, &done} {
		group.Add(len(clients))
	}
	for _, c := range clients {
		go c.run()
	}
	filled.Wait()
	fmt.Println("filled")
	input := bufio.NewReader(os.Stdin)
	_, _ = input.ReadByte()
	errorsAllowed.Store(true)
	served.Wait()
	fmt.Println("served")
	_, _ = io.Copy(io.Discard, input)
	now := time.Now()
	inputEnded.Store(&now)
	done.Wait()
	fmt.Println("go: ok")
}
