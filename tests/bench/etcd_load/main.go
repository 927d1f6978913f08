// The load of load.c, on etcd: the same operations, sizes and keys through etcd's own client.
//
// The workers share up to sixteen clients, each balanced over all endpoints. Connecting is not
// measured. Built against Debian's golang-etcd-server-dev.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	poolMax     = 16
	valueStarts = 1000003 // Values start at so many places of one buffer, as in load.c.
	fillBatch   = 100     // FILL_BATCH of workloads.py.
)

var errNoValue = errors.New("NO_VALUE")

type result struct {
	Seconds  float64        `json:"seconds"`
	Ok       int            `json:"ok"`
	Failed   int            `json:"failed"`
	Rate     float64        `json:"rate"`
	P50      float64        `json:"p50_ms"`
	P99      float64        `json:"p99_ms"`
	Max      float64        `json:"max_ms"`
	CpuShare float64        `json:"cpu_share"`
	Errors   map[string]int `json:"errors"`
}

func cpuSeconds() float64 {
	var used syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &used) != nil {
		return 0
	}
	return float64(used.Utime.Nano()+used.Stime.Nano()) / 1e9
}

func percentile(sorted []float64, fraction float64) float64 {
	if len(sorted) == 0 {
		return 0
	}
	i := int(fraction * float64(len(sorted)))
	if i >= len(sorted) {
		i = len(sorted) - 1
	}
	return sorted[i]
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "etcd_load:", err)
		os.Exit(1)
	}
}

// connect returns a client that has made one request for each endpoint.
func connect(endpoints []string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second})
	check(err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for range endpoints {
		_, err = client.Get(ctx, "connect", clientv3.WithSerializable())
		check(err)
	}
	return client
}

type workload struct {
	op     string
	keys   int64
	size   int64
	buffer string
}

func (w workload) key(number int64) string {
	if w.keys > 0 {
		number %= w.keys
	}
	return fmt.Sprintf("k%08d", number)
}

func (w workload) value(number int64) string {
	start := number * w.size % valueStarts
	return w.buffer[start : start+w.size]
}

func (w workload) request(client *clientv3.Client, number int64) error {
	ctx := context.Background()
	switch w.op {
	case "put":
		_, err := client.Put(ctx, w.key(number), w.value(number))
		return err
	case "get":
		found, err := client.Get(ctx, w.key(number))
		if err == nil && len(found.Kvs) == 0 {
			return errNoValue
		}
		return err
	case "fill":
		var puts []clientv3.Op
		for n := number * fillBatch; n < (number+1)*fillBatch && n < w.keys; n++ {
			puts = append(puts, clientv3.OpPut(w.key(n), w.value(n)))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		return err
	}
	return fmt.Errorf("unknown operation %s", w.op)
}

func main() {
	op := flag.String("op", "put", "put, get, or fill: transactions of puts")
	clients := flag.Int("clients", 1, "requests in flight")
	random := flag.Int("random", 0, "1: values that cannot be compressed")
	size := flag.Int("size", 256, "bytes of a value")
	keys := flag.Int64("keys", 0, "different keys; 0: a new one for each request")
	total := flag.Int64("total", 0, "requests; 0: as many as fit into seconds")
	seconds := flag.Float64("seconds", 0, "how long")
	flag.Parse()

	var pool []*clientv3.Client
	for len(pool) < poolMax && len(pool) < *clients {
		pool = append(pool, connect(flag.Args()))
	}
	buffer := []byte(strings.Repeat("x", *size+valueStarts))
	if *random != 0 {
		rand.Read(buffer)
	}
	load := workload{op: *op, keys: *keys, size: int64(*size), buffer: string(buffer)}
	latencies := make([][]float64, *clients)
	failures := make([]map[string]int, *clients)
	var next int64 = -1
	var group sync.WaitGroup
	cpu, start := cpuSeconds(), time.Now()
	for worker := 0; worker < *clients; worker++ {
		group.Add(1)
		failures[worker] = map[string]int{}
		go func(worker int) {
			defer group.Done()
			client := pool[worker%len(pool)]
			for *seconds <= 0 || time.Since(start).Seconds() < *seconds {
				number := atomic.AddInt64(&next, 1)
				if *total > 0 && number >= *total {
					return
				}
				began := time.Now()
				if err := load.request(client, number); err != nil {
					failures[worker][err.Error()]++
				} else {
					latencies[worker] = append(latencies[worker], time.Since(began).Seconds()*1000)
				}
			}
		}(worker)
	}
	group.Wait()
	elapsed := time.Since(start).Seconds()
	out := result{Seconds: elapsed, Errors: map[string]int{}}
	out.CpuShare = (cpuSeconds() - cpu) / elapsed
	var all []float64
	for worker := range latencies {
		all = append(all, latencies[worker]...)
		for text, count := range failures[worker] {
			out.Errors[text] += count
			out.Failed += count
		}
	}
	sort.Float64s(all)
	out.Ok, out.Rate = len(all), float64(len(all))/elapsed
	out.P50, out.P99, out.Max = percentile(all, 0.5), percentile(all, 0.99), percentile(all, 1)
	check(json.NewEncoder(os.Stdout).Encode(out))
}
