package launcher

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/rendezvous"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// runAmongNodes runs this host's part of each round that the launchers of -nnodes MIN:MAX agree on.
func runAmongNodes(ctx context.Context, o options, out *console.Printer) error {
	// A launcher that cannot start ranks must not interrupt those of the others.
	if _, err := remote.FindProgram(o.prog, o.args); err != nil {
		return err
	}

	ctx, _ = proc.Signals(ctx)
	recs := runs.OpenRecords()
	cfg, err := o.placeLauncher(ctx, recs)
	if err != nil {
		return err
	}
	if !cfg.IsEndpoint {
		out.Note("looking for the other launchers at %s", o.endpoint)
	}
	cred, err := o.rangeCredential(ctx, recs, cfg.IsEndpoint)
	if err != nil {
		return err
	}

	o.code = newRunCode()
	cfg.Secret = cred.Secret
	cfg.Note = out.Note
	cfg.Train = func(round rendezvous.Round, stop <-chan string) (rendezvous.Result, error) {
		seated := o.inRound(round)
		seated.cred = cred
		seated.recalls = stop
		seated.tellRound(out, round.Seat.Size, round.Seat.Nodes, round.Number > 1)

		err := runJob(ctx, seated, out)
		if end, ok := errors.AsType[roundEnd](err); ok {
			o.attempt = end.next
			return end.Result, nil
		}
		return rendezvous.Result{Outcome: rendezvous.Finished}, err
	}
	return rendezvous.Run(ctx, cfg)
}

// placeLauncher chooses the address at which this launcher and its workers listen, and describes the launcher.
func (o *options) placeLauncher(ctx context.Context, recs runs.Records) (rendezvous.Config, error) {
	addrs, own, err := o.resolveEndpoint(ctx)
	if err != nil {
		return rendezvous.Config{}, err
	}

	isOnItsHost := own >= 0
	mayListen := *cmp.Or(o.hostRange.isHost, &isOnItsHost)
	isEndpoint := mayListen && claimPort(recs, o.masterPort)
	if isEndpoint || isOnItsHost {
		o.bindEndpoint(addrs, own)
	} else if o.own.bind == "" {
		o.own.bind = hosts.BindAddress(nil, addrs)
	}

	// All hosts use the port of the endpoint, so that any of them can be the endpoint of a later launcher.
	port := o.masterPort
	if !isEndpoint && (isOnItsHost || !claimPort(recs, port) || !rendezvous.IsFree(o.own.bind, port)) {
		port = 0
	}

	return rendezvous.Config{
		Rules: o.hostRange.Rules, RunID: o.runID, Endpoint: o.endpoint, IsEndpoint: isEndpoint,
		Bind: net.JoinHostPort(o.own.bind, strconv.Itoa(port)), Advertise: o.own.advertise, OnPartition: o.worker.Membership.OnPartition,
		Host: shortHostName(o.hosts[0]), Workers: o.n, FounderPort: o.port,
	}, nil
}

// rangeCredential returns the secret that the user has given, or else one that is kept in a shared home folder. That one
// outlives the launcher at the endpoint, which needs it to find the run again after a reboot.
func (o *options) rangeCredential(ctx context.Context, recs runs.Records, isEndpoint bool) (runs.Credential, error) {
	cred, err := runs.FindCredential(ctx, o.secretFile, nil, os.Getenv("RINGRUN_SECRET"), recs)
	if err != nil || cred.Given {
		return cred, err
	}

	sum := sha256.Sum256([]byte(o.endpoint + " " + o.runID))
	file := recs.PrivateFile(fmt.Sprintf("endpoint-%x.secret", sum[:8]))
	if file == "" {
		return cred, errors.New("there is no home directory for the run's secret: give all nodes the same RINGRUN_SECRET or -secret-file")
	}

	began := time.Now()
	var listensSince time.Time
	for {
		secret, _ := os.ReadFile(file) // it may not exist yet
		switch {
		case len(secret) == len(cred.Secret):
			return runs.Credential{Secret: secret}, nil
		case isEndpoint:
			return cred, runs.WriteFile(file, cred.Secret)
		case !listensSince.IsZero():
			if time.Since(listensSince) > recordTime {
				return cred, o.unknownSecret()
			}
		case accepts(ctx, o.endpoint):
			listensSince = time.Now()
		case time.Since(began) > o.hostRange.JoinTimeout:
			return cred, fmt.Errorf("no launcher has accepted connections at %s within %v (join_timeout of -rdzv-conf): has it been started, and is that port open?",
				o.endpoint, o.hostRange.JoinTimeout)
		}

		if err := proc.Sleep(ctx, endpointPause); err != nil {
			return cred, err
		}
	}
}

// inRound returns the options for this launcher's job in a round.
func (o options) inRound(round rendezvous.Round) options {
	o.restarts = round.Restarts
	o.seat = round.Seat
	o.endpoint = ""
	o.masterHost = round.Master.Host
	o.masterPort = round.Master.StorePort
	o.same = o.worker.Environ()

	if round.Seat.Node == 0 {
		o.founderPort = round.Master.FounderPort
	} else {
		o.joinedAt = []string{net.JoinHostPort(round.Master.Host, strconv.Itoa(round.Master.FounderPort))}
	}
	return o
}
