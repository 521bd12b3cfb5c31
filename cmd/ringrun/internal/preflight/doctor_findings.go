package preflight

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/elastic/event"
)

// The results of ringrun doctor: findings derived from the measurements, advice for a model, and the JSON output.

// judge turns the results into findings, host by host and then pair by pair.
func (x *checkup) judge() []doctor.Finding {
	peers := 0
	for _, h := range x.hosts {
		peers += h.Slots
	}
	var all []doctor.Finding
	for _, h := range x.hosts {
		if all = append(all, h.findings...); h.facts.Platform == "" {
			continue
		}
		all = append(all, doctor.JudgeHost(h.Name, h.facts, doctor.Plan{Slots: h.Slots, Peers: peers, Hosts: len(x.hosts)})...)
		if !h.Local {
			all = append(all, doctor.JudgeClock(h.Name, h.ahead, h.clockError))
		}
	}
	for i, h := range x.hosts {
		for j, q := range x.hosts {
			ways, tried := h.ways[j]
			if !tried {
				continue
			}
			if !q.Local {
				all = append(all, doctor.JudgeName(h.Name, q.Address(), h.facts, q.facts)...)
			}
			pair := doctor.Pair{From: h.Name, To: q.Name, FromFacts: h.facts, ToFacts: q.facts, Ways: ways}
			if back := q.ways[i]; len(back) > 0 {
				pair.Back = back[0].Bandwidth
			}
			all = append(all, doctor.JudgePair(pair)...)
		}
	}
	return all
}

// A model describes the model to be trained: -params and -compute.
type model struct {
	params  int
	compute time.Duration // of one peer, for a step
}

// wellUsed is the efficiency below which the doctor recommends options.
const wellUsed = 0.8

// advise predicts the step time over the slowest link, which limits the whole ring, and the speed-up of
// options that would help.
func (x *checkup) advise() []doctor.Finding {
	s := plan.Setup{Params: x.model.params, Compute: x.model.compute}
	if s.Params == 0 || s.Compute == 0 {
		return nil
	}
	for _, h := range x.hosts {
		s.Peers, s.Slots = s.Peers+h.Slots, max(s.Slots, h.Slots)
	}
	links := linksOf(x.pairs())
	at := links.Slowest()
	f := doctor.Finding{Status: doctor.OK, Host: at.From, To: at.To, Check: "model"}
	if s.Link = links.Limit(); s.Link.Bandwidth == 0 {
		return nil
	}
	now, err := s.Predict()
	if err != nil {
		return nil // too little is known about the link
	}
	advice, _ := s.Advice()
	f.Found = fmt.Sprintf("a step of %d peers takes %v, of which they wait %v for gradients", s.Peers, event.Short(now.Step), event.Short(now.Exposed))
	if now.Efficiency < wellUsed {
		f.Status, f.Cause = doctor.Warn, now.Limit
		var all []string
		for _, a := range advice {
			if strings.HasPrefix(a.What, "-") { // an option of ringrun
				all = append(all, fmt.Sprintf("%s: %.1f times as fast", a.What, a.Times))
			}
		}
		f.Remedy = strings.Join(all, "; ")
	}
	return []doctor.Finding{f}
}

func (x *checkup) printJSON(w io.Writer, findings []doctor.Finding) error {
	type hostFacts struct {
		Name  string        `json:"name"`
		Use   string        `json:"use,omitempty"`
		Ahead time.Duration `json:"clock_ahead_ns"`
		Sure  time.Duration `json:"clock_uncertain_ns"`
		Facts doctor.Facts  `json:"facts"`
	}
	out := struct {
		OK       bool             `json:"ok"`
		Findings []doctor.Finding `json:"findings"`
		Hosts    []hostFacts      `json:"hosts"`
		Pairs    []pair           `json:"pairs,omitempty"`
	}{OK: !doctor.Sick(findings), Findings: findings, Pairs: x.pairs()}
	for _, h := range x.hosts {
		out.Hosts = append(out.Hosts, hostFacts{h.Name, h.use, h.ahead, h.clockError, h.facts})
	}
	return console.PrintJSON(w, out)
}

// A pair holds the results of one host's probes of another.
type pair struct {
	From string       `json:"from"`
	To   string       `json:"to"`
	Ways []doctor.Way `json:"ways"`
}

func (x *checkup) pairs() (all []pair) {
	for _, h := range x.hosts {
		for to, ways := range h.ways {
			all = append(all, pair{h.Name, x.hosts[to].Name, ways})
		}
	}
	slices.SortFunc(all, func(a, b pair) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	return all
}
