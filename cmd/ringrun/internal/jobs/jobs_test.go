package jobs

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership"
)

func newCharter(id string) Charter {
	return Charter{Format: Format, ID: id, Run: "run", Key: KeyOf([]byte("secret")), Began: time.Now(), Private: []byte(`"password"`)}
}

func TestPostHasOneHolderAndNeedsTheKey(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	c := newCharter("job")
	post, _, err := c.Claim(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := post.Listener.Accept(); err == nil; conn, err = post.Listener.Accept() {
			_ = json.NewEncoder(conn).Encode(Greeting{Charter: c})
			conn.Close()
		}
	})

	second, holder, err := c.Claim(t.Context(), "a")
	if second != nil || err != nil {
		t.Fatalf("a second claim gives %v, %v; want a connection", second, err)
	}
	holder.Close()
	if all := Find(t.Context(), Query{Key: c.Key}); len(all) != 1 || !all[0].Live || all[0].Private == nil {
		t.Errorf("with the key: %+v", all)
	}

	// This caller has the wrong key, and does not mind that of the agent.
	wrong := KeyOf([]byte("another secret"))
	config, err := membership.TLS(wrong, c.ID, "launcher")
	if err != nil {
		t.Fatal(err)
	}
	config.VerifyConnection, config.VerifyPeerCertificate = nil, nil
	if conn, err := tls.Dial("tcp", post.Listener.Addr().String(), config); err == nil {
		if text, _ := io.ReadAll(conn); len(text) > 0 {
			t.Errorf("a caller with the wrong key gets %s", text)
		}
		conn.Close()
	}
	if all := Find(t.Context(), Query{Key: wrong}); len(all) > 0 {
		t.Errorf("with the wrong key: %+v", all)
	}

	post.Release()
	serving.Wait()
	if all := Find(t.Context(), Query{}); len(all) != 1 || all[0].Live || all[0].Private != nil {
		t.Errorf("after the agent's end: %+v", all)
	}
}

func TestPruneSparesLiveAndUncollectedJobs(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	live := newCharter("live")
	post, _, err := live.Claim(t.Context(), "a")
	if err := errors.Join(err, newCharter("uncollected").Save()); err != nil {
		t.Fatal(err)
	}
	defer post.Release()
	live.Mark(Collected)

	for i := range keptCollected + 3 {
		c := newCharter(fmt.Sprint("job", i))
		if err := c.Save(); err != nil {
			t.Fatal(err)
		}
		c.Mark(Collected)
	}

	all := charters()
	if len(all) != keptCollected+2 || all[keptCollected].ID != "uncollected" || all[keptCollected+1].ID != "live" {
		t.Errorf("kept: %+v", all)
	}
}
