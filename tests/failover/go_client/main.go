// The workload of clients.py, through etcd's own client. See there for the protocol. Here the
// watchers share a client, each member has a reader of its own, and a worker makes only two
// serializable reads between a failed put or linearizable read and its next put.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	addresses = flag.String("addresses", "", "client ports, with commas between them")
	workers   = flag.Int("workers", 0, "clients that write and read")
	watchers  = flag.Int("watchers", 0, "streams that watch the key of the first worker")
	holders   = flag.Int("holders", 0, "clients that hold a lock each")
	timeout   = flag.Duration("timeout", 0, "of a call")
	pause     = flag.Duration("pause", 0, "after a call")
	ttl       = flag.Int("ttl", 0, "of a lock, in seconds")

	stopping    atomic.Bool
	lastVersion atomic.Int64 // Of the watched key, as far as it was acknowledged.
	lastWrites  sync.Map     // For each worker's key, the revision of the last acknowledged put.
	output      sync.Mutex
)

func report(kind string, detail interface{}) {
	output.Lock()
	defer output.Unlock()
	json.NewEncoder(os.Stdout).Encode([]interface{}{kind, detail})
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func connect() *clientv3.Client { return connectTo(strings.Split(*addresses, ",")...) }

func connectTo(endpoints ...string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	must(err)
	return client
}

const prefix = "go/"

func keyOf(worker int) string { return prefix + strconv.Itoa(worker) }

func work(number int, ready func()) {
	client, key := connect(), keyOf(number)
	_, err := client.Put(context.Background(), key, "0")
	must(err)
	ready()
	acknowledged, written := int64(0), time.Now()
	call := func(do func(context.Context) error) bool {
		ctx, cancel := context.WithTimeout(context.Background(), *timeout)
		defer cancel()
		err := do(ctx)
		if err != nil {
			report("failed", err.Error())
		} else {
			report("done", "")
		}
		time.Sleep(*pause)
		return err == nil
	}
	for value := 1; !stopping.Load(); value++ {
		succeeded := call(func(ctx context.Context) error {
			put, err := client.Put(ctx, key, strconv.Itoa(value))
			if err == nil {
				report("gap", time.Since(written).Seconds())
				acknowledged, written = put.Header.Revision, time.Now()
				lastWrites.Store(key, acknowledged)
			}
			return err
		})
		succeeded = succeeded && call(func(ctx context.Context) error {
			found, err := client.Get(ctx, key)
			if err != nil {
				return err
			}
			if len(found.Kvs) == 0 {
				report("wrong", "a linearizable read is empty")
			} else if found.Kvs[0].ModRevision < acknowledged {
				report("wrong", "a linearizable read is old")
			} else if found.Kvs[0].Version > int64(value)+1 {
				report("wrong", "a put was applied twice")
			} else if number == 0 {
				lastVersion.Store(found.Kvs[0].Version)
			}
			return nil
		})
		// Turns of equal length could send each kind of call to the same member every time.
		reads := 1 + value%2
		if !succeeded {
			// While three members are connected, the next put meets the one that has failed.
			// Otherwise chance would decide whether a run has this case, which has the longest gap.
			reads = 2
		}
		for i := 0; i < reads; i++ {
			call(func(ctx context.Context) error {
				found, err := client.Get(ctx, "constant", clientv3.WithSerializable())
				if err == nil && len(found.Kvs) == 0 {
					report("wrong", "a serializable read is empty")
				}
				return err
			})
		}
	}
	report("gap", time.Since(written).Seconds())
}

// probe checks the linearizable reads of one member. The workers cannot: at a member that does not
// answer, they wait in their puts. A failure is no event, because this client has no other member.
func probe(address string) {
	client := connectTo(address)
	for ; ; time.Sleep(*pause) {
		missing := map[string]int64{}
		lastWrites.Range(func(key, revision interface{}) bool {
			missing[key.(string)] = revision.(int64)
			return true
		})
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		found, err := client.Get(ctx, prefix, clientv3.WithPrefix())
		cancel()
		if err != nil {
			continue
		}
		for _, pair := range found.Kvs {
			if pair.ModRevision >= missing[string(pair.Key)] {
				delete(missing, string(pair.Key))
			}
		}
		if len(missing) > 0 {
			report("wrong", "a linearizable read of one member is old")
		}
	}
}

func watch(watcher clientv3.Watcher, seen *atomic.Int64, ready func()) {
	start := int64(1)
	// Calls go to the members that are connected, so the first one would get all watches.
	time.Sleep(500 * time.Millisecond)
	for {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		why := "closed"
		for response := range watcher.Watch(ctx, keyOf(0), clientv3.WithRev(start)) {
			if response.Err() != nil {
				why = response.Err().Error()
			}
			for _, event := range response.Events {
				if before := seen.Swap(event.Kv.Version); event.Kv.Version != before+1 {
					report("wrong", "a watch has skipped or repeated a change")
				} else if before == 0 {
					ready()
				}
				start = event.Kv.ModRevision + 1
			}
		}
		cancel()
		report("ended", why)
		time.Sleep(time.Second)
	}
}

// hold takes a lock, and returns the function that checks whether it is still held.
func hold(number int) func() {
	client := connect()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(*ttl))
	must(err)
	lock := concurrency.NewMutex(session, fmt.Sprintf("go-lock/%d", number))
	must(lock.Lock(context.Background()))
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), 4**timeout)
		defer cancel()
		found, err := client.Get(ctx, lock.Key())
		must(err)
		select {
		case <-session.Done():
			report("lost", "its session has ended")
		default:
			if len(found.Kvs) == 0 {
				report("lost", "its key is gone")
			}
		}
	}
}

func main() {
	flag.Parse()
	var ready, working sync.WaitGroup
	ready.Add(*workers + *watchers)
	working.Add(*workers)
	for number := 0; number < *workers; number++ {
		go func(number int) {
			defer working.Done()
			work(number, ready.Done)
		}(number)
	}
	seen := make([]atomic.Int64, *watchers)
	// One client spreads its streams evenly over the members; a client each would do so at random.
	watching := connect()
	for number := range seen {
		go watch(clientv3.NewWatcher(watching), &seen[number], ready.Done)
	}
	for _, address := range strings.Split(*addresses, ",") {
		go probe(address)
	}
	var checks []func()
	for number := 0; number < *holders; number++ {
		checks = append(checks, hold(number))
	}
	ready.Wait()
	report("ready", "")

	io.Copy(io.Discard, os.Stdin)
	stopping.Store(true)
	working.Wait()
	for _, check := range checks {
		check()
	}
	deadline := time.Now().Add(2 * *timeout)
	for number := range seen {
		for seen[number].Load() < lastVersion.Load() && time.Now().Before(deadline) {
			time.Sleep(*pause)
		}
		if seen[number].Load() < lastVersion.Load() {
			report("wrong", "a watch gets no more changes")
		}
	}
}
