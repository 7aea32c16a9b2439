// A member of a share group: share BOOTSTRAP NAME DELIVERIES. The topic and the group are both called NAME.
//
// A record's value says how to acknowledge it. Prints "offset delivery-count" for each delivery.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var statuses = map[string]kgo.AckStatus{"ACCEPT": kgo.AckAccept, "RELEASE": kgo.AckRelease, "REJECT": kgo.AckReject}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	left, err := strconv.Atoi(os.Args[3])
	must(err)
	client, err := kgo.NewClient(
		kgo.SeedBrokers(os.Args[1]),
		kgo.ShareGroup(os.Args[2]),
		kgo.FetchMaxWait(100*time.Millisecond),
		kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				must(result.Err)
			}
		}),
	)
	must(err)
	defer client.Close()
	ctx := context.Background()
	for left > 0 {
		fetches := client.PollFetches(ctx)
		must(fetches.Err())
		records := fetches.Records()
		for _, record := range records {
			record.Ack(kgo.AckRenew)
		}
		must(client.FlushAcks(ctx))
		for _, record := range records {
			fmt.Println(record.Offset, record.DeliveryCount())
			record.Ack(statuses[string(record.Value)])
			left--
		}
		must(client.FlushAcks(ctx))
	}
}
