package crowd_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/ringrun/ringrun/cmd/ringbench/internal/crowd"
)

// What fifty peers would pay on slow links.
func ExampleLinks_Play() {
	links := crowd.Links{Latency: 20 * time.Millisecond, Rate: 1e6}
	err := links.Play(context.Background(), 50, true, func(r crowd.Row) {
		fmt.Println(r.Event, "takes less than a second:", r.MS < 1000)
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// start takes less than a second: true
	// step takes less than a second: true
	// death takes less than a second: true
	// join takes less than a second: true
}
