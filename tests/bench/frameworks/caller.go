// One process of an application with go-redis/cache. `run` describes the protocol.
package main

import (
	"fmt"
	"log"
	"time"

	"github.com/go-redis/cache/v9"
	"github.com/redis/go-redis/v9"
)

func load(*cache.Item) (any, error) {
	fmt.Println("load")
	var value string
	_, err := fmt.Scanln(&value)
	return value, err
}

func main() {
	caches := map[string]*cache.Cache{}
	for {
		var port, key, value string
		var ttl time.Duration
		if _, err := fmt.Scanln(&port, &ttl, &key); err != nil {
			return
		}
		if caches[port] == nil {
			caches[port] = cache.New(&cache.Options{Redis: redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port})})
		}
		if err := caches[port].Once(&cache.Item{Key: key, Value: &value, TTL: ttl * time.Second, Do: load}); err != nil {
			log.Fatal(err)
		}
		fmt.Println(value)
	}
}
