package report

import (
	"cmp"
	"math"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/elastic/event"
)

// tenEpochs has 1000 steps of 8 samples.
var tenEpochs = event.Course{MaxEpochs: 10, PerEpoch: 800}

// threeHosts returns a study with one peer on each host. The arguments are the steps of the turns, for 1, 2 and 3 peers.
func threeHosts(course event.Course, turnsMS ...[]float64) *Study {
	s := &Study{
		Args:   []string{"-env", "KEY=secret", "-H", "a,b,c", "./prog", "two words"},
		Survey: cluster.Survey{Hosts: []cluster.Host{{Name: "a", Slots: 1}, {Name: "b", Slots: 1}, {Name: "c", Slots: 1}}, ProgramWords: 2},
	}
	for i, turns := range turnsMS {
		for _, ms := range turns {
			s.Add(Measurement{Peers: i + 1, PerStep: 8, Batch: 8, StepMS: ms, ComputingMS: ms, CoversEpoch: true, StartS: float64(2 + i), course: course})
		}
	}
	return s
}

func TestAdvice(t *testing.T) {
	one := []float64{98, 99, 100, 101, 102}
	for name, c := range map[string]struct {
		turnsMS       [][]float64
		peers         int
		seconds       float64
		isWithinNoise bool
	}{
		"each host helps":              {[][]float64{one, {50, 51, 52, 53, 54}, {36, 37, 38, 39, 40}}, 3, 42, false},
		"all ranges overlap":           {[][]float64{{50, 55, 60, 65, 70}, {45, 51, 54, 60, 67}, {49, 55, 58, 66, 73}}, 1, 62, true},
		"the third is within noise":    {[][]float64{one, {48, 51, 55, 57, 60}, {45, 47, 50, 55, 58}}, 2, 58, true},
		"a steady but tiny gain":       {[][]float64{one, {52, 52, 52, 52, 52}, {50, 50, 50, 50, 50}}, 2, 55, true},
		"one disturbed turn":           {[][]float64{one, {50, 51, 52, 53, 200}}, 2, 55, false},
		"hosts cost time":              {[][]float64{one, {150, 151, 152, 153, 154}}, 1, 102, false},
		"the start outweighs the gain": {[][]float64{{1, 1, 1}, {0.5, 0.5, 0.5}}, 1, 3, false},
	} {
		a := threeHosts(tenEpochs, c.turnsMS...).Advise()
		alone := 2 + median(c.turnsMS[0])
		if a.Peers != c.peers || a.Hosts != c.peers || a.IsWithinNoise != c.isWithinNoise ||
			math.Abs(a.Seconds-c.seconds) > 1e-9 || math.Abs(a.AloneSeconds-alone) > 1e-9 || math.Abs(a.Speedup-alone/c.seconds) > 1e-9 {
			t.Errorf("%s: got %+v, want %+v", name, a, c)
		}
	}
}

func TestReportBeginsWithAdvice(t *testing.T) {
	s := threeHosts(tenEpochs, []float64{198, 200, 202}, []float64{99, 105, 110}, []float64{95, 100, 108})
	const want = "Train with this command: ringrun -n 2 -env KEY=secret -H a,b,c ./prog 'two words' " +
		"The training of 10 epochs takes about 108.0 s with 2 peers on 2 hosts, and 3.4 min alone: a speedup of 1.87. Of your hosts, it uses only a,b. " +
		"With 3 peers on 3 hosts the median is 104.0 s, but the difference is within the noise"
	text := textAndPlot(t, s)
	if !strings.HasPrefix(text, want) || strings.Contains(text, "fastest") {
		t.Errorf("got %s\nwant no winner, and the beginning %s", text, want)
	}

	var page strings.Builder
	if err := s.WritePage(&page); err != nil || strings.Contains(page.String()+s.Advise().Command, "secret") {
		t.Errorf("the page or the JSON has the value of a variable, or the error %v", err)
	}
	expect(t, page.String(), "ringrun -n 2 -env KEY=… -H a,b,c", "a speedup of 1.87")
}

func TestLengthOfTraining(t *testing.T) {
	for want, course := range map[string]event.Course{
		"The training of 300 steps takes about 32.0 s":                  {MaxEpochs: 10, MaxSteps: 300, PerEpoch: 800},
		"The training of 1 epoch takes about 12.0 s":                    {MaxEpochs: 1, MaxSteps: 300, PerEpoch: 800},
		"how long it trains. Each epoch takes about 10.0 s":             {PerEpoch: 800},
		"The work that one peer does in 1000 steps takes about 100.0 s": {MaxEpochs: 10},
	} {
		expect(t, textAndPlot(t, threeHosts(course, []float64{100})), want)
	}
}

// If the epoch of one peer is too long, faster runs must not count the work between epochs either.
func TestMissingEpoch(t *testing.T) {
	s := new(Study)
	long := event.Course{MaxEpochs: 10, PerEpoch: 8000}
	s.Add(Measurement{Peers: 1, PerStep: 8, Batch: 8, StepMS: 100, ComputingMS: 100, course: long})
	s.Add(Measurement{Peers: 2, PerStep: 8, Batch: 8, StepMS: 80, ComputingMS: 80, BetweenEpochsMS: 30, CoversEpoch: true, course: long})
	expect(t, textAndPlot(t, s), "2.00 times as fast as one", "is missing, because an epoch takes 100.0 s alone. To include it, pass -epoch 150s.")
}

func TestThreadsAgainstPeers(t *testing.T) {
	s := &Study{
		Args:   []string{"-H", "a:2,b:2", "."},
		Survey: cluster.Survey{Hosts: []cluster.Host{{Name: "a", Slots: 2}, {Name: "b", Slots: 2}}, ProgramWords: 1},
	}
	run := func(peers, threads int, ms float64) Measurement {
		return Measurement{Peers: peers, Hosts: 1, Threads: threads, PerStep: 8, Batch: 8, StepMS: ms, ComputingMS: ms, CoversEpoch: true}
	}
	s.Add(run(1, 2, 100))
	s.Add(run(2, 1, 80))
	s.Add(run(4, 1, 48))

	s.ChooseThreadings()
	s.AddToThreading(0, run(1, 1, 150))
	s.AddToThreading(1, run(2, 2, 40))
	expect(t, textAndPlot(t, s), "ringrun -n 2 -H a:2,b:2 -nproc-per-node 1 .", "with 2 peers on 2 hosts",
		"over a single thread is 1.50 for 1 peer with 2 threads, 1.88 for 2 peers with 1 thread.",
		"On 2 hosts, 2 peers with 2 threads are 1.20 times as fast as 4 peers with 1 thread.",
		"share the CPUs that one peer already uses for its 2 threads")
}

func TestLegend(t *testing.T) {
	near, far := textAndPlot(t, twoHosts(Measurement{ComputingMS: 50})), textAndPlot(t, twoHosts(Measurement{ComputingMS: 90}))
	expect(t, near, ">Ideal<", ">Strong scaling, predicted<")
	expect(t, far, ">Ideal<", ">Strong scaling<")

	_, labels, _ := strings.Cut(far, ">")
	if strings.Contains(labels, "predicted") || strings.Contains(labels, "Weak") {
		t.Errorf("the plot names a line that it lacks: %s", labels)
	}
}

// TestUndividedPart checks that the finding names the part of a step that the peers do not divide.
func TestUndividedPart(t *testing.T) {
	const load = "other load: 95% of the time it waits for a CPU"
	for want, fixed := range map[string]Measurement{
		"prepares the whole batch, in the code before RunAll, which takes 67 %": {BeforePassMS: 100},
		"makes the whole update, in the code after RunAll, which takes 67 %":    {AfterPassMS: 100},
		"every peer updates all weights, which takes 67 %":                      {ApplyingMS: 100},
		"between epochs, such as evaluating, which takes 67 %":                  {BetweenEpochsMS: 100, Slowed: load},
		"a part of the graph is not divided (myOp has no rule)":                 {course: event.Course{Undivided: []string{"myOp has no rule"}}},
	} {
		s := new(Study)
		for peers := 1; peers <= 2; peers++ {
			m := fixed
			m.Peers, m.PerStep, m.Batch, m.CoversEpoch = peers, 8, 8, true
			m.ComputingMS = 100/float64(peers) + cmp.Or(m.BeforePassMS, m.AfterPassMS, m.BetweenEpochsMS, 100-m.ApplyingMS)
			m.StepMS = m.ComputingMS + m.ApplyingMS
			s.Add(m)
		}
		expect(t, s.sections()[0].Finding, want)
	}
}

// The work between epochs matters on one host, although the link holds two hosts back.
func TestUndividedPartOfFewerPeers(t *testing.T) {
	s := new(Study)
	for i, m := range []Measurement{{ComputingMS: 140}, {ComputingMS: 90, Slowed: "other load"}, {ComputingMS: 70, CommunicatingMS: 500}} {
		m.Peers, m.PerStep, m.Batch, m.StepMS = i+1, 8, 8, m.ComputingMS+m.CommunicatingMS
		m.BetweenEpochsMS, m.CoversEpoch = 40, true
		s.Add(m)
	}
	expect(t, s.sections()[0].Finding, "With 3 peers, the main bottleneck is that peers wait for the all-reduce", "With 2 peers, the peers do not divide the work between epochs")
	expect(t, strings.Join(s.Advise().sentences, " "), "slowed down in some runs")
}

func TestThirdPeerGainsNothing(t *testing.T) {
	s := new(Study)
	for i, m := range []Measurement{{ComputingMS: 120}, {ComputingMS: 60}, {ComputingMS: 40, WaitingMS: 20}, {ComputingMS: 30}} {
		m.Peers, m.PerStep, m.Batch, m.StepMS = i+1, 8, 8, m.ComputingMS+m.WaitingMS
		m.course.Parts = 4
		s.Add(m)
	}
	expect(t, s.sections()[0].Finding, "3 peers gain nothing over 2 peers, because", "only 4 parts", "one of 3 peers still computes 2")
}
