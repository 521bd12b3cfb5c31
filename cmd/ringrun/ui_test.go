package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/web/webtest"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// fetch asks until somebody answers.
func fetch(t *testing.T, url string) string {
	t.Helper()
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) { // for whom should answer, there is no event
		resp, err := http.Get(url)
		if err == nil {
			b, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if err == nil && resp.StatusCode == http.StatusOK {
				return string(b)
			}
			t.Fatalf("%s: %s, %v: %s", url, resp.Status, err, b)
		}
		if time.Since(began) > patience {
			t.Fatal(err)
		}
	}
}

// pids returns the processes of the peers, by the beginnings of their IDs.
func (s *stage) pids() map[string]int {
	s.t.Helper()
	text := s.ringrun("status", "-json").ends(0)
	pids := map[string]int{}
	for d := json.NewDecoder(strings.NewReader(text)); d.More(); {
		var st elastic.Status
		if err := d.Decode(&st); err != nil {
			s.t.Fatalf("%v in %s", err, text)
		}
		name, _, _ := strings.Cut(st.ID, "-")
		pids[name] = st.PID
	}
	return pids
}

func (s *stage) kill(pid int) {
	s.t.Helper()
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		s.t.Fatal(err)
	}
}

// A worker serves the page, and another one when that is killed; each has metrics.
func TestWorkersServe(t *testing.T) {
	parallel(t)
	s := newStage(t)
	first := ringtest.FreePorts(t, 4)
	ui := first + 3
	l := s.ringrun("-n", "3", "-ui", strconv.Itoa(ui), "-ui-token", "never", "-metrics", strconv.Itoa(first), "-restart", "1", trainerProg(t))
	url := l.until(1, `^ringrun: see (http://127.0.0.1:\d+/)$`)[0][1]
	l.until(3, `^\[\d\] step 11$`)
	if page := fetch(t, url); !strings.Contains(page, "<title>ringrun</title>") {
		t.Errorf("the page is\n%s", page)
	}
	for i := range 3 {
		text := fetch(t, fmt.Sprintf("http://127.0.0.1:%d/metrics", first+i))
		for _, want := range []string{"ringrun_view_peers 3\n", fmt.Sprintf(`ringrun_peer_info{codec="raw",id="p%d-`, i), `ringrun_observed{name="loss"} 0.`} {
			if !strings.Contains(text, "\n"+want) {
				t.Errorf("worker %d has no line %s in\n%s", i, want, text)
			}
		}
	}
	pids := s.pids()
	for i := range 2 { // the first has served
		s.kill(pids[fmt.Sprintf("p%d", i)])
		next := l.until(1, fmt.Sprintf(`^ringrun: worker %d .*: starts again in \S+ as worker (\d)`, i))[0][1]
		fetch(t, url)
		l.until(1, `^\[`+next+`\] step`)
		if text := fetch(t, fmt.Sprintf("http://127.0.0.1:%d/metrics", first+i)); !strings.Contains(text, `id="p`+next+`-`) {
			t.Errorf("worker %s does not tell its metrics:\n%s", next, text)
		}
	}
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
	if text, _ := l.output(); strings.Count(text, "see http") != 1 {
		t.Errorf("where the page is was not said once:\n%s", text)
	}
}

// Both pages ask for the token that is printed, if they are told to; one that is open to other hosts says so.
func TestPageToken(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-ui", strconv.Itoa(ringtest.FreePorts(t, 1)), "-ui-token", "always", trainerProg(t))
	l.until(1, `step 1$`)
	for _, c := range []*command{l, s.ringrun("ui", "-ui-token", "always", "-listen", strconv.Itoa(ringtest.FreePorts(t, 1)))} {
		at := c.until(1, `^ringrun: see (http://127.0.0.1:\d+/)(\?token=\w+)$`)[0]
		for query, want := range map[string]int{"": http.StatusUnauthorized, at[2]: http.StatusOK} {
			resp, err := http.Get(at[1] + "app.js" + query)
			if err != nil {
				t.Fatal(err)
			}
			if resp.Body.Close(); resp.StatusCode != want {
				t.Errorf("%s: %s, want %d", resp.Request.URL, resp.Status, want)
			}
		}
	}

	open := newStage(t).isolated()
	run := open.ringrun("-ui-token", "never", "-ui", "0.0.0.0:7464", trainerProg(t))
	run.until(1, `step 1$`)
	for _, c := range []*command{run, open.ringrun("ui", "-token", "never", "-listen", "0.0.0.0:7465")} {
		c.until(1, `the page asks for no token: whoever reaches`)
		c.until(1, `^ringrun: see http://\S+:\d+/$`)
	}
}

// Ports that other programs have are named, and used when they are free.
func TestPortsTaken(t *testing.T) {
	parallel(t)
	var others [2]net.Listener
	var ports [2]string
	for i := range others {
		var err error
		if others[i], err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
		defer others[i].Close()
		_, ports[i], _ = net.SplitHostPort(others[i].Addr().String())
	}
	s := newStage(t)
	l := s.ringrun("-n", "2", "-metrics", ports[0], "-ui", ports[1], trainerProg(t))
	l.until(1, `^ringrun: -metrics: port `+ports[0]+` of host \S+ is taken by another program: there are no metrics of worker 0 until it is free; choose another port$`)
	l.until(1, `^ringrun: -ui: port `+ports[1]+` of host \S+ is taken by another program, or another run: `)
	for _, o := range others {
		o.Close()
	}
	l.until(1, `^ringrun: see http://127\.0\.0\.1:`+ports[1]+`/`)
	l.until(1, `^ringrun: metrics of host \S+: http://127\.0\.0\.1:`+ports[0]+`/`)
	l.signal(syscall.SIGINT) // after SIGTERM the status would depend on whether training has begun
	l.ends(128 + int(syscall.SIGINT))
}

// Whoever asks for the page when the run has just begun gets it as soon as there is something to see.
func TestUIWaits(t *testing.T) {
	parallel(t)
	s := newStage(t)
	slow, ready := filepath.Join(s.dir, "slow.sh"), filepath.Join(s.dir, "ready")
	script := "#!/bin/sh\nuntil [ -e " + ready + " ]; do sleep 0.05; done\nexec " + trainerProg(t) + "\n"
	writeFile(t, slow, script, 0o700)
	l := s.ringrun("-n", "1", slow)
	eventually(t, "a status with the worker", func() bool {
		status := s.ringrun("status")
		<-status.done
		return status.cmd.ProcessState.Success()
	})
	ui := s.ringrun("ui", "-listen", strconv.Itoa(ringtest.FreePorts(t, 1)))
	ui.until(1, `^ringrun: the run has just begun: waiting`)
	if err := os.WriteFile(ready, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ui.until(1, `^ringrun: see http://127.0.0.1:\d+/`)
	ui.signal(syscall.SIGINT)
	ui.ends(0)
	l.signal(syscall.SIGTERM)
	<-l.done
}

// When the run has ended the page counts as many steps as there were, though nobody can be asked any more.
func TestUICountsToTheEnd(t *testing.T) {
	parallel(t)
	s := newStage(t)
	brake := checks.TempFile(t, "", 0o600) // until the page shows the run
	l := s.ringrun("-n", "2", trainerProg(t), "-steps", "120", "-brake", brake)
	l.until(1, `step 1$`)
	ui := s.ringrun("ui", "-token", "never", "-listen", strconv.Itoa(ringtest.FreePorts(t, 1)))
	resp, err := http.Get(ui.until(1, `^ringrun: see (http://127.0.0.1:\d+/)$`)[0][1] + "live")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	shots := bufio.NewScanner(resp.Body)
	shots.Buffer(nil, 1<<20)
	for shots.Scan() {
		if strings.Contains(shots.Text(), `"steps":60,`) {
			os.Remove(brake)
		}
		if text := shots.Text(); strings.Contains(text, `"ended":true`) {
			if !strings.Contains(text, `"steps":120,`) {
				t.Errorf("at the end the page has %s", text)
			}
			break
		}
	}
	l.ends(0)
	ui.signal(syscall.SIGINT)
	ui.ends(0)
}

// The page of ringrun ui shows a real run, in a real browser: a peer that is
// killed is drawn within 2 s, though it was the one that was asked first.
func TestUI(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("ui", "-listen", "nowhere").ends(2, `^ringrun: -listen nowhere: expected a port, or host:port`)
	l := s.ringrun("-n", "4", "-restart", "never", trainerProg(t))
	addr := l.until(1, `^ringrun: listening; to add one more peer: ringrun -join (\S+) `)[0][1]
	l.until(4, `^\[\d\] step 11$`)
	ui := s.ringrun("ui", "-token", "always", "-listen", strconv.Itoa(ringtest.FreePorts(t, 1)), addr)
	url := ui.until(1, `^ringrun: see (http://127.0.0.1:\d+/\S+)$`)[0][1]
	pids := s.pids()

	b := webtest.Open(t)
	b.Go(url)
	live := `document.querySelectorAll('#ring g.node[data-state=live]').length`
	b.Until(live + ` === 4`)
	b.Until(`document.querySelectorAll('#charts .chart').length === 3 && document.querySelector('.chart[data-name=loss]') !== null`)
	b.Until(`[...document.querySelectorAll('#charts path.line')].every(p => p.getAttribute('d').split('L').length >= 3)`)
	s.kill(pids["p0"])
	took := b.Until(`document.querySelector('#ring g[data-id^="p0-"]').dataset.state !== 'live'`)
	t.Logf("drawn after %v", took)
	within(t, took, 2*time.Second)
	b.Until(`document.querySelector('#ring g[data-id^="p0-"]').dataset.state === 'lost' && ` + live + ` === 3`)
	b.Until(`[...document.querySelectorAll('#events li.bad')].some(li => li.innerText.includes('3 peers (p0 was lost)'))`)
	points := `document.querySelector('.chart[data-name=loss] path.line').getAttribute('d').split('L').length`
	b.Until(`window.before = window.before || ` + points + `, ` + points + ` > window.before`) // another peer tells them now
	b.Shot("four-light")
	b.Scheme("dark")
	b.Shot("four-dark")

	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
	b.Until(`document.querySelector('#ring .big').textContent === 'ended'`)
	b.Shot("ended")
	b.Go("about:blank") // before the server goes
	ui.signal(syscall.SIGINT)
	ui.ends(0)
}

// Who asks the peers of a run again and again can do so when the first is gone.
func TestAskOthers(t *testing.T) {
	parallel(t)
	s := newStage(t)
	file := filepath.Join(s.dir, "secret")
	if err := os.WriteFile(file, []byte("the secret of this test"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := s.ringrun("-n", "2", "-restart", "never", "-secret-file", file, trainerProg(t))
	addr := l.until(1, `^ringrun: listening; to add one more peer: ringrun -join (\S+) `)[0][1]
	l.until(2, `^\[\d\] step 1$`)
	cred, err := runs.ReadSecretFile(file)
	if err != nil {
		t.Fatal(err)
	}
	client, err := membership.ControlClient(cred.Secret, cred.Run())
	if err != nil {
		t.Fatal(err)
	}
	defer client.CloseIdleConnections()
	a := &runs.Client{Credential: cred, HTTP: client, Addr: addr}
	answers, err := a.All(t.Context())
	if err != nil || len(answers) != 2 {
		t.Fatalf("%d answers, %v", len(answers), err)
	}
	s.kill(answers[0].PID)
	l.until(1, `^ringrun: view 3: 1 peer \(p0 was lost\)$`)
	eventually(t, "an answer without the dead peer", func() bool { // the peer tells of a view before it has its ring
		answers, err = a.All(t.Context())
		return err != nil || len(answers) != 2
	})
	if err != nil || len(answers) != 1 || answers[0].Rank != 0 {
		t.Errorf("%d answers, %v", len(answers), err)
	}
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
}
