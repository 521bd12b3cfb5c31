// Package host lets the peers of one host keep the weights and the optimizer's state once, and update them together.
//
// These peers are a team, and have one memory file. Each maps it twice. The update writes through a shared mapping. The
// program reads through a private one, which lies at the address of its own tensors. If the program writes there, the
// kernel gives it a copy of that page: no other peer is affected, and the next update notices it.
//
// A team is never repaired. Whatever disturbs it ends it: a death, a new view, a write of the program. Each peer then
// finishes the update in private pages, without waiting for anyone, and the next step forms a team with a new file. So a
// peer that was only stopped can write only to memory that nobody uses any more.
//
// The peers share no model without /proc/self/pagemap, which shows the program's writes, or if the solver needs whole
// tensors, such as LARS and LAMB. In a Go program, each peer updates its own copy of tensors of up to BlockBytes, and of
// tensors that are part of a larger slice.
//
//	host.go     a Peer: when it is in a team, and when it gives up
//	meeting.go  how teams are formed
//	team.go     the file, the barrier, and the sum
//	update.go   the update by blocks, and its completion after a death
//	model.go    the tensors of a Go program in the file; a PyTorch script has host.py instead
//	overlay.go  private mappings over a program's memory
package host

import "github.com/ringrun/ringrun/allreduce"

// Config describes a peer.
type Config struct {
	Mode   string           // "auto", "always" or "off"
	Key    string           // equal on peers that may share memory; "": with none
	Report func(why string) // says why each peer keeps a model of its own
}

// A Peer is one peer's part in the teams of its host. Its methods are for the training goroutine.
type Peer struct {
	Config

	wants  bool // its program can share, and the group has not given up
	agreed bool // that holds for all peers of the view
	peers  int  // in the view

	metOn     <-chan struct{} // identifies the communicator of the last meeting
	team      *Team           // nil if this peer was alone on its host then
	model     model
	objection string // why it will ask the group to give up
	strikes   int    // teams in a row that the program has ended early
}

const (
	// A program that ends maxStrikes teams in a row, each within shortLife steps, does so as a habit.
	maxStrikes = 3
	shortLife  = 32
)

// Want says that the program can share its model. pays is false if the model is too small to gain by that.
func (p *Peer) Want(pays bool) {
	p.wants = p.Mode == "always" || p.Mode == "auto" && pays
}

// Wants reports what the other peers must learn for Agree.
func (p *Peer) Wants() bool { return p.wants }

// Agree is called whenever the peers of a view have made their states equal. shares is the same on all of them.
func (p *Peer) Agree(shares bool, peers int) {
	p.agreed = shares
	p.peers = peers
	p.EndTeam()
}

// Active reports whether the peers of c try to share. The answer is the same on all of them.
func (p *Peer) Active(c *allreduce.Comm) bool { return p.agreed && c.Size() > 1 }

// NeedsMeeting reports whether all peers of c must call Meet in this step.
func (p *Peer) NeedsMeeting(c *allreduce.Comm) bool {
	mayGiveUp := p.objection != "" && c.Size() == p.peers
	return mayGiveUp || p.metOn != c.Done() || p.team != nil && p.team.Ended()
}

// Team returns the team of the last meeting, or nil. It may have ended.
func (p *Peer) Team() *Team { return p.team }

// EndTeam makes the peers meet again in the next step.
func (p *Peer) EndTeam() {
	p.metOn = nil
	if p.team != nil {
		p.team.End()
	}
}

// Object makes the group give up, for the rest of the run. why completes "each peer keeps a model of its own, because".
func (p *Peer) Object(why string) {
	if p.objection == "" {
		p.objection = why
		p.EndTeam()
	}
}

// Disturb ends the team because of something that a program may do once or in every step. The latter is an objection.
func (p *Peer) Disturb(why string) {
	if p.team != nil && p.team.Steps > shortLife {
		p.strikes = 0
	}
	p.strikes++
	if p.strikes >= maxStrikes {
		p.Object(why)
	}
	p.EndTeam()
}

// Release gives the program memory of its own again, and closes the team's file.
func (p *Peer) Release() {
	if p.team != nil {
		p.EndTeam()
		p.closeTeam()
	}
	p.model.release()
}

func (p *Peer) closeTeam() {
	if p.team != nil {
		p.team.close()
		p.team = nil
	}
}
