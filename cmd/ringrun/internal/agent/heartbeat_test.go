package agent

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"testing"
	"time"
)

// An agent does not read for a while. Whoever sends to it goes on, and when it
// reads again it finds everything in order, and then the end.
func TestSendNeverWaits(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	c := &Conn{in: &sendQueue{to: w}}
	const n = 300
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for i := range n {
			c.Send(Request{Start: &Start{Worker: i, Env: []string{string(bytes.Repeat([]byte{'x'}, 1<<10))}}})
		}
		c.in.close()
	}()
	select {
	case <-sent:
	case <-time.After(time.Minute):
		t.Fatalf("%d requests to an agent that does not read have not been sent after %v", n, time.Minute)
	}
	d := json.NewDecoder(r)
	for i := range n {
		var q Request
		if err := d.Decode(&q); err != nil || q.Start == nil || q.Start.Worker != i {
			t.Fatalf("request %d arrives as %+v, %v", i, q.Start, err)
		}
	}
	if err := d.Decode(&Request{}); err != io.EOF {
		t.Errorf("after the last request: %v, want the end", err)
	}
	<-c.in.close()
}

// An agent that is gone takes nothing: what is put after that is dropped.
func TestSendToNobody(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	c := &Conn{in: &sendQueue{to: w}}
	c.Send(Request{Detach: true})
	<-c.in.close()
	c.Send(Request{Detach: true})
	<-c.in.close()
}
