package crowd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// The simulator against published results, whose sources are in README.md, and against runs on one machine.

var plots = flag.String("plots", "", "draw the pictures of README.md in this folder")

// One set of parameters for each transport, on hosts of four GPUs with 25 Gbit/s.
const (
	rdma = "latency=20us uplink=2969MB" // 95 % of the line
	tcp  = "latency=80us uplink=2188MB" // 70 %
)

func modelOf(t *testing.T, name string, scale float64) plan.Setup {
	t.Helper()
	m, err := bench.LookupModel(name)
	if err != nil {
		t.Fatal(err)
	}
	return sim.SetupOf(m.Scaled(scale))
}

// efficiency returns that of GPUs on which step makes a step.
func efficiency(t *testing.T, model, transport string, gpus int, step func(*sim.Net, plan.Setup, time.Duration)) float64 {
	const steps = 20
	s, rng := modelOf(t, model, 1), rand.New(rand.NewPCG(1, 1))
	net := sim.NewNet(cluster(t, gpus, fmt.Sprint(transport, " rate=10GB jitter=2% sites=", gpus/4)))
	net.Go(func() {
		for range steps {
			step(net, s, net.Slowest(net.Ranks(), s.Compute, 1, rng))
		}
	})
	if err := net.Run(t.Context(), sim.Forever); err != nil {
		t.Fatal(err)
	}
	return steps * s.Compute.Seconds() / net.Now().Seconds()
}

// horovod has one ring through all GPUs, and fuses up to 64 MB of gradients in cycles of 5 ms. Its ring is
// taken to make each step after the one before; if it pipelined frames as ours does, VGG-16 on 512 would reach 0.78.
func horovod(net *sim.Net, s plan.Setup, compute time.Duration) {
	s.First, s.Bucket, s.Cycle = 64<<20, 64<<20, 5*time.Millisecond
	net.Step(s, compute, 1, func(bytes float64, done func()) {
		n := len(net.Peers)
		sim.All(func() { net.After(time.Duration(ring.Steps(n))*net.Latency(0, 1), done) }, func(part func() func()) {
			for i := range n {
				net.Send(i, (i+1)%n, float64(ring.Steps(n))*bytes/float64(n), part())
			}
		})
	})
}

// servers returns a step with a parameter server on each host. Gradients are pushed during the backward pass, and
// weights pulled after it. Layers are dealt to the servers whole, as TensorFlow did, or else cut evenly.
func servers(whole bool) func(*sim.Net, plan.Setup, time.Duration) {
	return func(net *sim.Net, s plan.Setup, compute time.Duration) {
		hosts := len(net.Peers) / 4
		shards, dealt := make([]float64, hosts), 0
		for _, l := range s.Layers {
			if l.Params > 1e4 {
				shards[dealt%hosts], dealt = shards[dealt%hosts]+float64(l.Params)/float64(s.Params), dealt+1
			}
		}
		transfer := func(pull bool) sim.Collective {
			return func(bytes float64, done func()) {
				sim.All(done, func(part func() func()) {
					for i := range hosts * hosts { // for the four GPUs of a host together
						ends, share := [2]int{i / hosts * 4, i % hosts * 4}, 1/float64(hosts)
						if whole {
							share = shards[i%hosts]
						}
						if pull {
							ends[0], ends[1] = ends[1], ends[0]
						}
						net.Send(ends[0], ends[1], 4*share*bytes, part())
					}
				})
			}
		}
		s.First, s.Bucket = 32<<20, 32<<20
		net.Step(s, compute, 1, transfer(false))
		net.Wait(func(done func()) { transfer(true)(4*float64(s.Params), done) })
	}
}

// predict returns what the formulas of ringrun plan say.
func predict(t *testing.T, s plan.Setup, peers int, latency time.Duration, bandwidth float64) plan.Prediction {
	s.Peers, s.Link = peers, plan.Link{Latency: latency, Bandwidth: bandwidth}
	p, err := s.Predict()
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func near(t *testing.T, what string, got, published, margin float64) {
	t.Helper()
	if t.Logf("%s: %.3f, expected %.2f", what, got, published); math.Abs(got-published) > margin {
		t.Errorf("want them within %v", margin)
	}
}

func TestPublishedHorovod(t *testing.T) {
	simulated := chart.Chart{Title: "Horovod: simulated, and published (dashed)", X: "GPUs", Y: "efficiency", LogX: true}
	squares, ofPlan := 0.0, 0.0
	for _, p := range []struct {
		model     string
		published map[int]float64
	}{{"inception3", map[int]float64{128: .90, 512: .90}}, {"resnet101", map[int]float64{128: .90, 512: .90}}, {"vgg16", map[int]float64{128: .79, 512: .68}}} {
		for gpus := 8; gpus <= 512; gpus *= 4 {
			got := efficiency(t, p.model, rdma, gpus, horovod)
			simulated.Add(p.model, chart.Point{X: float64(gpus), Y: got}, strconv.Itoa(gpus))
			if want := p.published[gpus]; want > 0 {
				near(t, fmt.Sprint(p.model, " on ", gpus), got, want, 0.04)
				s := modelOf(t, p.model, 1)
				s.First, s.Bucket, s.Cycle, s.Jitter = 64<<20, 64<<20, 5*time.Millisecond, 0.02
				planned := predict(t, s, gpus, 20*time.Microsecond, 2969e6).Efficiency
				near(t, "  by ringrun plan", planned, want, 0.04)
				simulated.AddDashed(p.model, chart.Point{X: float64(gpus), Y: want})
				squares, ofPlan = squares+(got-want)*(got-want), ofPlan+(planned-want)*(planned-want)
			}
		}
	}
	near(t, "root of the mean square of the errors", math.Sqrt(squares/6), 0, 0.03)
	near(t, "  by ringrun plan", math.Sqrt(ofPlan/6), 0, 0.03)
	near(t, "inception3 on 128 by TCP", efficiency(t, "inception3", tcp, 128, horovod), .88, 0.03)
	near(t, "resnet101 on 128 by TCP", efficiency(t, "resnet101", tcp, 128, horovod), .88, 0.03)
	near(t, "vgg16, RDMA over TCP", efficiency(t, "vgg16", rdma, 128, horovod)/efficiency(t, "vgg16", tcp, 128, horovod), 1.3, 0.1)
	draw(t, "horovod.png", &simulated)
}

// How evenly the servers were loaded is not published, so half must lie between the two ways.
func TestPublishedServers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, model := range []string{"inception3", "resnet101"} {
		whole, cut := efficiency(t, model, tcp, 128, servers(true)), efficiency(t, model, tcp, 128, servers(false))
		fewer, ring := efficiency(t, model, tcp, 32, servers(true)), efficiency(t, model, tcp, 128, horovod)
		t.Logf("%s on 128: %.3f with whole layers (%.3f on 32), %.3f cut evenly, published 0.5; the ring %.3f", model, whole, fewer, cut, ring)
		if whole > 0.5 || cut < 0.5 || fewer < whole || ring < 1.5*whole {
			t.Error("want 0.5 between the two, less than on 32, and the ring 1.5 times as fast")
		}
	}
}

// 2048 hosts failed 419 times in 54 days. The pause for a checkpoint and the time of a restart are assumed.
func TestPublishedLlama(t *testing.T) {
	run := Training{Cluster: cluster(t, 2048, "rate=400Gbit latency=10us mtbf=264d"), For: 54 * 24 * time.Hour, Restart: 10 * time.Minute, Checkpoint: 6 * time.Second, Seed: 1}
	o := simulate(t, run, plan.Setup{Params: 1e8, Compute: 10 * time.Second, Bucket: 64 << 20})
	near(t, "failures", float64(o.Failures), 419, 50)
	near(t, "time in training, with restarts", o.Restarting/o.Efficiency, 0.91, 0.03)
	near(t, "without restarts", o.Goodput/o.Efficiency, 1, 0.01)
}

// 14 hosts sent 10 billion parameters in 8 bits after 100 local steps of 38 minutes. The rates are not published:
// they follow from the published times of the all-reduces.
func TestPublishedIntellect(t *testing.T) {
	for links, want := range map[string]float64{"rate=39.6MB latency=80ms": 0.83, "rate=180MB latency=25ms": 0.96} {
		o := simulate(t, Training{Cluster: cluster(t, 14, links), For: time.Hour}, plan.Setup{Params: 1e10, Compute: 22800 * time.Millisecond, Codec: "int8", Alone: 100})
		near(t, links, o.Efficiency, want, 0.01)
	}
}

// Each file has what ringbench scale -json has measured between network namespaces, after this test had printed its
// predictions; README.md has the command. The links' parameters come from all-reduces alone.
func TestHeldOutRuns(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	var runs []chart.Point
	for _, rate := range []string{"100Mbit", "400Mbit"} {
		text, err := os.ReadFile("testdata/" + rate + ".json")
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(text) {
			var r bench.StepResult
			if err := json.Unmarshal(line, &r); err != nil {
				t.Fatal(err)
			}
			s := modelOf(t, r.Model, 0.05)
			s.Compute = sim.Seconds(r.ComputeMS / 1e3)
			c := cluster(t, r.Size, "latency=50us rate="+rate)
			got := simulate(t, Training{Cluster: c, For: time.Hour}, s).StepMS
			near(t, "ringrun plan, in times the simulation", ms(predict(t, s, r.Size, c.Peers[0].Latency, c.Peers[0].Up).Step)/got, 1, 0.01)
			t.Logf("%s, %s, %d peers: %.0f ms, measured %.0f, %+.1f %%", rate, r.Model, r.Size, got, r.StepMS, 100*(got/r.StepMS-1))
			runs = append(runs, chart.Point{X: r.StepMS, Y: got})
			if math.Abs(got/r.StepMS-1) > 0.05 && (got < r.StepLow || got > r.StepHigh) {
				t.Error("want it within 5 % of the median round, or between the fastest and the slowest")
			}
		}
	}
	picture := chart.Chart{Title: "Runs that were predicted first", X: "measured step, ms", Y: "predicted step, ms; dashed: equal"}
	for _, p := range slices.SortedFunc(slices.Values(runs), func(a, b chart.Point) int { return cmp.Compare(a.X, b.X) }) {
		picture.Add("runs", p, "")
		picture.AddDashed("runs", chart.Point{X: p.X, Y: p.X})
	}
	draw(t, "held-out.png", &picture)
}

func draw(t *testing.T, name string, c *chart.Chart) {
	if *plots != "" {
		if err := c.Save(filepath.Join(*plots, name)); err != nil {
			t.Error(err)
		}
	}
}
