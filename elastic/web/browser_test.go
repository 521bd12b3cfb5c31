package web

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/web/webtest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// history lets a fakeGroup have trained for a while.
func (c *fakeGroup) history(seconds int) {
	now := time.Now().UnixMilli()
	for i := range seconds {
		x := float64(i)
		loss, acc := 2.3*math.Exp(-x/80)+0.05*math.Sin(x*1.7), 1-math.Exp(-x/90)
		rate := 31 + 2*math.Sin(x/7) + math.Sin(x*2.1)
		c.points = append(c.points, event.Point{
			Time: now - int64(seconds-i)*1000, Step: uint64(31 * i), Steps: rate, Samples: 128 * rate,
			Observed: map[string]*float64{"loss": &loss, "accuracy": &acc},
		})
	}
	c.step = uint64(31 * seconds)
}

const count = `document.querySelectorAll(%q).length === %d`

// The page draws what the peers are and do, in a real browser.
func TestBrowser(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	c := newFakeGroup(t, 16)
	c.history(240)
	url := c.serve("")
	b := webtest.Open(t) // last, so that it is gone before the server is
	b.Go(url)
	b.Until(fmt.Sprintf(count, "#ring g.node[data-state=live]", 16))
	b.Until(fmt.Sprintf(count, "#peers tbody tr.live", 16))
	b.Until(fmt.Sprintf(count, "#charts path.line", 4))
	b.Until(`document.querySelector('.chart[data-name=Throughput] .unit').textContent === 'samples/s'`)
	b.Until(`[...document.querySelectorAll('#charts path.line')].every(p => p.getAttribute('d').split('L').length > 200)`)
	b.Until(`document.querySelectorAll('#events li i').length === 2 && document.querySelector('#link').textContent === 'live'`)
	b.Until(`document.querySelectorAll('#peers .bar rect').length > 16 * 4`) // shares of the last seconds
	b.Until(`document.querySelector('#peers tbody').innerText.includes('5 %') && document.querySelector('#notes').innerText.includes('would compute 1.6 times as long')`)
	b.Shot("sixteen-light")

	c.mu.Lock()
	c.peers[0].slow = []map[string]any{{"id": c.peers[7].id, "factor": 1.62, "cause": "other load"}}
	for _, a := range c.peers {
		a.stuck = time.Now().Add(-3 * time.Second)
	}
	c.peers[5].phase = "computing"
	c.mu.Unlock()
	b.Until(fmt.Sprintf(count, "#ring .halo", 1) + ` && document.querySelector('#ring .warn').textContent === 'all peers wait for p5'`)
	b.Until(fmt.Sprintf(count, "#ring line.wait", 15))
	b.Until(`document.querySelector('#peers tbody').innerText.includes('1.6 × as long: other load')`)
	b.Shot("blocked-light")

	c.mu.Lock()
	c.tell(event.Note{Kind: "stalled", Peers: []string{c.peers[5].id}, Text: "p5 (computing)"})
	for _, a := range c.peers {
		a.stuck = time.Time{}
	}
	c.peers[3].unkept = map[string]any{"bytes": 2_000_000, "file": "/out/worker-3.log", "error": "no space left on device"}
	c.mu.Unlock()
	b.Until(`document.querySelector('#events').innerText.includes('step 0 waits for p5 (computing)')`)
	b.Until(`document.querySelector('#alarm').innerText === '2.0 MB that p3 printed are missing in /out/worker-3.log: no space left on device'`)
	c.mu.Lock()
	c.peers[3].unkept = nil
	c.mu.Unlock()

	c.peers[5].kill()
	b.Until(`document.querySelector('#ring g[data-id="` + c.peers[5].id + `"]').dataset.state === 'silent'`)
	b.Until(`document.querySelector('#alarm').innerText.startsWith('No answer from p5')`)
	c.leave(5, false)
	b.Until(`document.querySelector('#ring g[data-state=lost]') !== null && document.querySelector('#alarm').hidden`)
	b.Until(`document.querySelector('#events li.bad').innerText.includes('p5 was lost')`)
	b.Scheme("dark")
	b.Shot("sixteen-dark")
	b.Click("#theme")
	b.Until(`document.querySelector('#theme').innerText === 'colours: light' && getComputedStyle(document.body).backgroundColor === 'rgb(244, 246, 249)'`)
	b.Click("#theme")
	b.Until(`getComputedStyle(document.body).backgroundColor === 'rgb(16, 20, 27)'`)

	steady(t, b)        // it waits for redraws, so it runs beside TestBrowserDetails
	b.Go("about:blank") // before its server goes
}

// A page whose server has gone finds the next one at the same address.
func TestBrowserReconnects(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	c := newFakeGroup(t, 2)
	c.history(5)
	first, addr := c.serveAt(fmt.Sprintf("127.0.0.1:%d", ringtest.FreePorts(t, 1)))
	b := webtest.Open(t)
	b.Go("http://" + addr)
	b.Until(fmt.Sprintf(count, "#ring g.node", 2))
	first.Close()
	b.Until(`document.querySelector('#link').className === 'pill off'`)
	second, _ := c.serveAt(addr)
	b.Until(`document.querySelector('#link').className === 'pill on'`)
	b.Until(fmt.Sprintf(count, "#events li i", 2)) // nothing is told twice
	c.over.Store(true)
	second.Close()
	b.Until(`document.querySelector('#link').textContent === 'ended' && document.querySelector('#ring .big').textContent === 'ended'`)
	b.Until(`document.querySelector('#ring .mid').textContent.startsWith('after ')`)
	b.Until(fmt.Sprintf(count, "#ring .torn", 0) + " && " + fmt.Sprintf(count, "#ring g[data-state=ended]", 2))
	b.Until(fmt.Sprintf(count, "#charts .chart", 4))
	newFakeGroup(t, 3).serveAt(addr) // another run, which observes nothing
	b.Until(fmt.Sprintf(count, "#charts .chart", 2) + " && " + fmt.Sprintf(count, "#ring g[data-state=live]", 3))
	b.Go("about:blank")
	b.Complaints() // that nobody answered for a while
}

// More that is drawn, in one browser: to start it takes longer than to look.
func TestBrowserDetails(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	b := webtest.Open(t)
	for _, look := range []func(*testing.T, *webtest.Browser){arrows, narrow, namesakes, longSteps, lossHint} {
		look(t, b)
		b.Go("about:blank") // before the server goes
	}
}

// However many peers there are, each has an arrow to the next, and no other.
func arrows(t *testing.T, b *webtest.Browser) {
	for _, n := range []int{2, 8, 24, 64} {
		c := newFakeGroup(t, n)
		c.every = pollEvery // the first snapshot has all
		b.Go(c.serve(""))
		b.Until(fmt.Sprintf(count, "#ring g.node[data-state=live]", n))
		b.Until(fmt.Sprintf(count, "#ring path.tip", n))
		b.Until(fmt.Sprintf(`[...document.querySelectorAll('#ring path.edge')].every(e => e.getTotalLength() > 2 && e.getTotalLength() < %g)`, 2*math.Pi*250/float64(n)))
		b.Shot(fmt.Sprint("arrows-", n))
		b.Go("about:blank") // before the server goes
	}
}

// What is drawn anew does not disturb who looks: what is selected stays selected, and nothing moves by itself, which
// would cost those who train more than all else.
func steady(t *testing.T, b *webtest.Browser) {
	c := newFakeGroup(t, 3)
	c.history(20)
	url := c.serve("")
	b.Go(url)
	b.Until(fmt.Sprintf(count, "#ring path.edge.flow", 3))
	b.Until(`getSelection().selectAllChildren(document.querySelectorAll('#peers td.addr')[1]), getSelection().toString() === '` + c.peers[1].addr + `'`)
	b.Until(`window.first = document.querySelector('#ring path.edge'), window.up = document.querySelector('#facts').innerText, true`)
	b.Until(`document.querySelector('#facts').innerText !== window.up`) // drawn anew
	if !b.Eval(`document.querySelector('#ring path.edge') === window.first && document.getAnimations().length === 0`) {
		t.Error("what has not changed is drawn anew, or moves")
	}
	c.join()
	b.Until(fmt.Sprintf(count, "#peers tbody tr.live", 4))
	if !b.Eval(`getSelection().toString() === '` + c.peers[1].addr + `'`) {
		t.Error("the selected address is no longer selected")
	}
	c.peers[3].kill()
	b.Until(`document.querySelector('#alarm').innerText === 'No answer from p3: no process listens at its address'`)
	b.Until(`window.word = document.querySelector('#alarm').firstChild, window.up = document.querySelector('#facts').innerText, true`)
	c.mu.Lock()
	c.tell(event.Note{Kind: "retry"}) // is drawn at once, and the numbers with it
	c.mu.Unlock()
	b.Until(`document.querySelector('#facts').innerText !== window.up`)
	if !b.Eval(`document.querySelector('#alarm').firstChild === window.word`) {
		t.Error("the alarm is read out again")
	}
	c.leave(3, false)
	b.Until(fmt.Sprintf(count, "#peers tbody tr.lost", 1))
}

// On a telephone the header leaves room for the run, and what stands in the nodes can be read.
func narrow(t *testing.T, b *webtest.Browser) {
	c := newFakeGroup(t, 4)
	c.history(60)
	url := c.serve("")
	b.Width(400)
	b.Go(url)
	b.Until(fmt.Sprintf(count, "#ring .sub", 4))
	b.Until(`[...document.querySelectorAll('#ring text')].every(e => e.getBoundingClientRect().height > 10)`)
	b.Until(`document.querySelector('header').offsetHeight < 110 && document.documentElement.scrollWidth <= 400`)
	b.Shot("narrow")
	b.Width(0)
}

// One more peer, started by hand, is called p0 as well: the two are told apart.
func namesakes(t *testing.T, b *webtest.Browser) {
	c := newFakeGroup(t, 3)
	c.peers[1].id = "p0-8183ae2f"
	url := c.serve("")
	b.Go(url)
	names := `[...document.querySelectorAll('#ring .name')].map(e => e.textContent).join() === `
	b.Until(names + `'p0-00,p0-8183ae2f,p2'`)
	b.Until(`[...document.querySelectorAll('#ring .name')].every(e => e.getBBox().width < 78)`)
	b.Shot("namesakes")
	c.leave(1, false)
	b.Until(`[...document.querySelectorAll('#events li.bad')].some(li => li.innerText.includes('p0-8183ae2f was lost'))`)
}

// Where a step takes a minute, the charts show ten hours, and their axis can be read.
func longSteps(t *testing.T, b *webtest.Browser) {
	c := newFakeGroup(t, 1)
	c.history(600)
	for i := range c.points {
		c.points[i].Time -= int64(599-i) * 59_000
		c.points[i].Observed["Throughput"] = c.points[i].Observed["loss"]
	}
	url := c.serve("")
	b.Go(url)
	labels := `[...document.querySelectorAll('.chart[data-name=Throughput] text')].map(e => e.textContent)`
	b.Until(labels + `.filter(s => s.startsWith('−') || s === 'now').join() === 'now,−2 h,−4 h,−6 h,−8 h'`)

	// A program that observes what a chart of ours is called hides it not.
	b.Until(`document.querySelector('.chart[data-name=Throughput] .unit').textContent === 'samples/s'`)
	b.Until(fmt.Sprintf(count, ".chart[data-name='Throughput (observed)']", 1))
}

// lossHint checks that the page of a loop over Batches has either a chart of the loss or the way to get one.
func lossHint(t *testing.T, b *webtest.Browser) {
	const hasHint = `document.querySelector('#notes').textContent.includes('bridge.Average')`
	c := newFakeGroup(t, 1)
	c.unit = event.Batches
	c.history(10)
	b.Go(c.serve(""))
	b.Until(fmt.Sprintf(count, ".chart[data-name=loss]", 1) + " && !" + hasHint)

	c = newFakeGroup(t, 1)
	c.unit = event.Batches
	c.history(10)
	for i := range c.points {
		c.points[i].Observed = nil
	}
	b.Go(c.serve(""))
	b.Until(hasHint)
}
