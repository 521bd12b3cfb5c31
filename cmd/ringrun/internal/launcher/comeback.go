package launcher

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// A host with a fixed port (-port) comes back to a run that has gone on without it, after a crash, a reboot
// or a day. While the run has peers of other launchers, the launcher keeps a runs.PortRecord of it. When the
// same command starts again, it first looks for that run, and joins it as if by -join.

// A comeback is the state of that for one job. Its zero value is that of a job without a fixed port here.
type comeback struct {
	active bool
	file   runs.PortFile
	past   runs.PortRecord // as it was at the start; no Secret: there was none
	now    runs.PortRecord // as this job has written it; no Secret: it has none
	bind   string          // the address of this host at which its first worker listens
	ours   bool            // the file is about this job's run
}

const (
	// findTime is how long a launcher waits for a member of a recorded run. Those that cannot be dialed call
	// every second or two.
	findTime = 10 * time.Second
	// guessTime is the same without a record, where the user has given the secret: the host may be a new one
	// with the address of an old one. Every such start takes that much longer.
	guessTime = 2500 * time.Millisecond
)

func newComeback(o *options, recs runs.Records) comeback {
	if o.port == 0 || o.nodes > 1 || o.hostRange != nil || o.restarts > 0 || o.step != nil || len(o.hosts) == 0 || !o.hosts[0].Local {
		return comeback{}
	}
	c := comeback{active: true, file: recs.PortFile(o.port, append([]string{o.prog}, o.args...))}
	past, ok := c.file.Read()
	if run := (runs.Credential{Secret: past.Secret}).Run(); ok && !runs.Done(run) && (o.ticket == nil || o.ticket.Run == run) {
		c.past = past
	}
	return c
}

// recorded reports whether an earlier start of this command has left a record.
func (c *comeback) recorded() bool { return c.past.Secret != nil }

// find looks for the run that this host was in, unless -join has led to a run. If it is there, find sets the
// options and the credential for joining it. conns are the agents, that of this host first.
func (c *comeback) find(ctx context.Context, o *options, cred *runs.Credential, conns []*agent.Conn, out *console.Printer) (found bool, err error) {
	if !c.active {
		return false, nil
	}
	if cred.Given && !bytes.Equal(cred.Secret, c.past.Secret) {
		c.past = runs.PortRecord{}
	}
	var s agent.Start
	if o.address(&worker{conn: conns[0], slot: new(slot)}, &s); s.Bind == "" {
		s.Bind = hosts.BindAddress(append(conns[0].Reached(conns), c.past.Bind), append(hosts.Of(o.join), conns[0].Toward(conns)...))
	}
	c.bind = s.Bind
	wanted, patience := runs.Credential{Secret: c.past.Secret, Given: cred.Given}, findTime
	switch ip, _ := netip.ParseAddr(c.bind); {
	case len(o.there) > 0:
		return false, nil
	case c.recorded():
		with := ""
		if len(c.past.Others) > 0 {
			with = ", with " + console.Few(c.past.Others)
		}
		out.Note("this command previously took part in run %s%s: looking for it", wanted.Run(), with)
	case cred.Given && len(o.join) == 0 && len(conns) == 1 && !ip.IsLoopback():
		wanted, patience = *cred, guessTime
	default:
		return false, nil
	}
	looking, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	addr, err := membership.Find(looking, membership.Config{
		Run: wanted.Run(), Secret: wanted.Secret, Bind: net.JoinHostPort(c.bind, strconv.Itoa(o.port)), Join: c.past.Addrs,
		Guests: membership.Guests{Ledger: runs.OpenRecords().Ledger(wanted.Run())},
	}, c.past.View, c.past.Own)
	switch {
	case ctx.Err() != nil:
		return false, context.Cause(ctx)
	case err != nil && c.recorded():
		return false, err
	case addr == "" && c.recorded() && len(o.join) == 0 && o.ticket == nil:
		out.Note("no peer of run %s has answered within %v, so a new run begins. If the old run is in fact still running, "+
			"stop the new one with Ctrl-C and repeat the command while the old run's peers are online", wanted.Run(), patience)
	}
	if addr == "" {
		return false, nil
	}
	out.Note("run %s is still running: the workers here join it. To start a new run, first end the old one with ringrun stop, or choose another -port", wanted.Run())
	*cred, o.join, o.there, c.ours = wanted, []string{addr}, c.past.Others, true
	if !conns[0].At.IP.IsValid() {
		o.own.bind = c.bind // no route leads to a virtual address, by which the agent could choose
	}
	if c.recorded() {
		err = o.adoptOptions(c.past.Alike)
	}
	return true, err
}

// recordView writes the record for a new view, or removes it if no peer of another launcher is left.
func (c *comeback) recordView(j *job, v event.Event) {
	if !c.active {
		return
	}
	rec := runs.PortRecord{View: v.Epoch, Launcher: proc.Identify(os.Getpid())}
	for rank, id := range v.Peers {
		i, ours := j.views.index[id]
		switch {
		case !ours:
			rec.Others = append(rec.Others, runs.ShortName(id))
			if rank < len(v.Addrs) && !membership.OnlyDialsOut(v.Addrs[rank]) {
				rec.Addrs = append(rec.Addrs, v.Addrs[rank])
			}
		case j.workers[i].conn.Host.Local:
			rec.Own = append(rec.Own, id)
		}
	}
	if len(rec.Others) == 0 {
		c.forget()
		return
	}
	rec.Others, rec.Addrs = slices.Compact(slices.Sorted(slices.Values(rec.Others))), sampleAddrs(rec.Addrs)
	c.write(j, rec)
}

// write completes a record with what never changes, and writes it.
func (c *comeback) write(j *job, rec runs.PortRecord) {
	rec.Secret, rec.Bind = j.cred.Secret, c.bind
	for _, s := range elastic.Alike(&j.opts.worker) {
		if value := s.String(); value != "" && value != s.Default {
			rec.Alike = append(rec.Alike, s.Env+"="+value)
		}
	}
	c.now, c.ours = rec, true
	if err := c.file.Write(rec); err != nil {
		c.forget() // an older record would name a view that is not the last
		j.notices.once("record", "cannot save a record of the run on this host, so after a restart this command can rejoin the run only with -secret-file: %v", err)
	}
}

// forget removes the record, unless it is that of an earlier run, which may still go on.
func (c *comeback) forget() {
	if c.ours {
		c.file.Remove()
	}
	c.now, c.ours = runs.PortRecord{}, false
}

// jobEnds removes the record if there is no run to come back to. Otherwise,
// if the last peer that can be dialed was here, it says what that means.
func (c *comeback) jobEnds(j *job) {
	switch ours := j.byAddr(); {
	case j.run.Over || j.wasEnded():
		c.ours = c.active
		c.forget()
	case j.detached:
		if ip, _ := netip.ParseAddr(c.bind); c.now.Secret != nil || c.active && !ip.IsLoopback() { // others may join yet
			c.write(j, runs.PortRecord{Others: c.now.Others, Addrs: c.now.Addrs})
		}
	case !j.views.others() || !slices.ContainsFunc(j.addrs, dialable):
	case !slices.ContainsFunc(j.addrs, func(addr string) bool { return dialable(addr) && ours[addr] == nil }):
		back := "Start the same command here again to rejoin"
		if c.now.Secret == nil {
			back = "This host cannot rejoin, because it has no record of the run (ringrun keeps none without -port)"
		}
		j.out.Note("the last peer that accepted incoming connections belonged to this launcher. "+
			"The remaining peers continue if they can reach each other, and otherwise wait; no new peer can join them, "+
			"and losing another peer may stop them. %s; to end the run, use ringrun stop on one of the owner's hosts, or Ctrl-C on every host", back)
	}
}

func dialable(addr string) bool { return !membership.OnlyDialsOut(addr) }
