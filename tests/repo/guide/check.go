// Is compiled with the Go block of the caching guide, and checks it. The last argument is `single` or `cluster`.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

func expect(what string, found, expected any) {
	if found != expected {
		log.Fatalf("%s: %v instead of %v", what, found, expected)
	}
}

func main() {
	ctx, kind := context.Background(), os.Args[len(os.Args)-1]
	tag := kind + ":tag"
	address := strings.TrimPrefix(os.Getenv("CACHE_URL"), "redis://")
	cache := redis.NewUniversalClient(&redis.UniversalOptions{Addrs: []string{address}, IsClusterMode: kind == "cluster"})
	down := errors.New("the database is down")
	broken := func() (string, error) { return "", down }

	for number := range 10 {
		key := fmt.Sprint(tag, number)
		_, err := fetchTagged(ctx, cache, key, broken, tag)
		expect("a failed load", err, down)
		_, err = fetchTagged(ctx, cache, key, func() (string, error) { return "value", nil }, tag)
		expect("a fill", err, nil)
		value, _ := fetchTagged(ctx, cache, key, broken, tag)
		expect("a hit", value, "value")
	}

	purged, err := fetchTagged(ctx, cache, tag, func() (string, error) {
		count, err := purgeTag(ctx, cache, tag)
		return fmt.Sprint(count), err
	}, tag)
	expect("a load with a purge", err, nil)
	expect("purged keys", purged, "10")
	expect("a revoked fill", cache.Get(ctx, tag).Err(), redis.Nil)
	fmt.Println("ok")
}
