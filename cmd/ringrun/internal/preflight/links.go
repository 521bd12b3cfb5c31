package preflight

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// MeasureLinks measures the links between hosts as ringrun doctor does, with a run's -network, -port and -cache. A host
// that cannot be used is an error. A pair without a measurement gets only a warning, since its peers may have a relay.
func MeasureLinks(ctx context.Context, all []hosts.Host, network paths.Filter, port int, cache string) (cluster.Links, error) {
	x := &checkup{network: network, port: port, cache: cache}
	x.begin(all, console.NewPrinter(os.Stdout, os.Stderr))
	if _, err := x.run(ctx); err != nil {
		return nil, err
	}

	var failures []error
	for _, h := range x.hosts {
		for _, f := range h.findings {
			if f.Status == doctor.Fail {
				failures = append(failures, fmt.Errorf("host %s: %s; %s. Remedy: %s", h.Name, f.Found, f.Cause, f.Remedy))
			}
		}
	}
	if failures != nil {
		return nil, errors.Join(failures...)
	}

	links := linksOf(x.pairs())
	if expected := len(all) * (len(all) - 1); len(links) < expected {
		x.out.Note("%d of the %d links between the hosts could not be measured; %s gives details", expected-len(links), expected, hosts.DoctorCall(all))
	}
	return links, nil
}

// linksOf returns the pairs whose bandwidth was measured.
func linksOf(pairs []pair) (links cluster.Links) {
	for _, p := range pairs {
		if len(p.Ways) > 0 && p.Ways[0].Bandwidth > 0 {
			links = append(links, cluster.Link{From: p.From, To: p.To, Bandwidth: p.Ways[0].Bandwidth, RTT: p.Ways[0].RTT})
		}
	}
	return links
}
