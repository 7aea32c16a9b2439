// What tests/support/clients/transformer.py does, on franz-go and so by the newer protocol of transactions (KIP-890).
// PROGRAM BOOTSTRAP ID PARTITIONS JOURNAL
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"moldau/interop/franz_go/positions"
)

const (
	input, output, group = "orders", "invoices", "billing"
	outputPartitions     = 3
	atOnce               = 100
	everyAbort           = 7
	fenced               = 3
	refused              = 4 // somebody else ended the transaction: perhaps a successor
)

var bootstrap, id, journalPath = os.Args[1], os.Args[2], os.Args[4]

type transformer struct {
	producer, consumer, asker *kgo.Client
	partitions                []int32
	journal                   *os.File
	broken                    bool // the producer gave up: its successor takes the id over
}

func note(journal *os.File, format string, arguments ...any) {
	if _, err := fmt.Fprintf(journal, format+"\n", arguments...); err != nil {
		panic(err)
	}
}

// fail ends the program when the id is somebody else's. What passes goes to the log.
func fail(err error) bool {
	if err != nil {
		fmt.Fprintln(os.Stderr, time.Now().Format(time.StampMilli), err)
	}
	if errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) {
		os.Exit(fenced)
	}
	if errors.Is(err, kerr.InvalidTxnState) {
		os.Exit(refused)
	}
	return err != nil
}

func (t *transformer) committed(ctx context.Context) map[string]map[int32]kgo.Offset {
	starts := map[int32]kgo.Offset{}
	found, _ := positions.Stable(ctx, t.asker, group, input, t.partitions...)
	for partition, offset := range found {
		starts[partition] = kgo.NewOffset().At(max(offset, 0))
	}
	return map[string]map[int32]kgo.Offset{input: starts}
}

// process runs one transaction; whether it was committed.
func (t *transformer) process(ctx context.Context, number int, records []*kgo.Record) bool {
	name := fmt.Sprintf("%s/%d/%d", id, os.Getpid(), number)
	note(t.journal, "begin %s %d", name, len(records))
	if fail(t.producer.BeginTransaction()) {
		t.broken = true
		return false
	}
	ends, made := map[int32]int64{}, []*kgo.Record{}
	for _, record := range records {
		value := fmt.Sprintf("%s %d %d %s", name, record.Partition, record.Offset, record.Value)
		made = append(made, &kgo.Record{Topic: output, Partition: int32(record.Offset % outputPartitions), Value: []byte(value)})
		ends[record.Partition] = record.Offset + 1
	}
	commit := !fail(t.producer.ProduceSync(ctx, made...).FirstErr()) && !fail(positions.Move(ctx, t.producer, id, group, input, ends))
	commit = commit && number%everyAbort != everyAbort-1
	if fail(t.producer.EndTransaction(ctx, kgo.TransactionEndTry(commit))) {
		t.broken = true
		return false
	}
	note(t.journal, "%s %s", map[bool]string{true: "committed", false: "aborted"}[commit], name)
	return commit
}

func client(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(bootstrap), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }),
		kgo.FetchMaxWait(100*time.Millisecond))
	made, err := kgo.NewClient(options...)
	if err != nil {
		panic(err)
	}
	return made
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	t := &transformer{asker: client()}
	for _, partition := range strings.Split(os.Args[3], ",") {
		number, _ := strconv.Atoi(partition)
		t.partitions = append(t.partitions, int32(number))
	}
	t.journal, _ = os.OpenFile(journalPath, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	always, number := context.Background(), 0
	for t.broken = true; ctx.Err() == nil; number++ {
		if t.broken {
			if t.producer != nil {
				t.producer.Close()
			}
			t.producer, t.broken = client(kgo.TransactionalID(id)), false
		}
		if t.consumer == nil {
			if _, _, err := t.producer.ProducerID(ctx); fail(err) {
				continue // what is left of a predecessor must be aborted before positions are read
			}
			t.consumer = client(kgo.ConsumePartitions(t.committed(ctx)), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		}
		records := t.consumer.PollRecords(ctx, atOnce).Records()
		if len(records) > 0 && !t.process(always, number, records) {
			t.consumer.Close()
			t.consumer = nil
		}
	}
}
