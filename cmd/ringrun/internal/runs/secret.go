package runs

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// The secret of a run, which every peer and command needs to connect to it. FindCredential finds or
// generates it. "ringrun ticket", in the second half of the file, prints a ticket: one word with a key
// derived from the secret and some peer addresses, with which others can join until it expires.

const minSecret = 16 // bytes

// A Credential admits a peer or a command to a run.
type Credential struct {
	Secret []byte
	Given  bool // supplied by the user, who can supply it on other hosts too
}

// Run returns the name of the run, a hash of the secret.
func (c Credential) Run() string {
	sum := sha256.Sum256(append([]byte("ringrun run "), c.Secret...))
	return hex.EncodeToString(sum[:4])
}

// FindCredential takes the secret from secretFile, or else from env, the value of RINGRUN_SECRET. Without
// either it looks up the join addresses in the records, or if there are none, generates a new secret.
func FindCredential(secretFile string, join []string, env string, r Records) (Credential, error) {
	if secretFile != "" {
		return ReadSecretFile(secretFile)
	}
	if input.Trim(env) != "" {
		secret, err := hex.DecodeString(input.Trim(env))
		if err != nil || len(secret) < minSecret {
			return Credential{}, fmt.Errorf("RINGRUN_SECRET: want at least %d bytes in hex: openssl rand -hex 32 makes some", minSecret)
		}
		return Credential{secret, true}, nil
	}
	if len(join) == 0 {
		secret := make([]byte, 32)
		rand.Read(secret) // never fails: see its documentation
		return Credential{Secret: secret}, nil
	}
	for _, addr := range join {
		if secret, ok := r.find(addr); ok {
			return Credential{Secret: secret}, nil
		}
	}
	return Credential{}, noSecretFor(join)
}

// A NoSecret is the error for addresses whose secret is not known. Ticket is set if something listens
// there, so that a ticket might help.
type NoSecret struct {
	text   string
	Ticket bool
}

func (e *NoSecret) Error() string { return e.text }

// noSecretFor returns the error for addresses without a record. It dials them to see if anything listens.
func noSecretFor(addrs []string) error {
	for _, addr := range addrs {
		c, err := net.DialTimeout("tcp", addr, 3*time.Second)
		if err == nil {
			c.Close()
			return &NoSecret{addr + ": somebody listens there, but not a run of this user on this host, " +
				"so its secret is needed: -secret-file, or RINGRUN_SECRET", true}
		}
	}
	return &NoSecret{text: strings.Join(addrs, ",") + ": nobody answers there: is the address right, and does that run still go on?"}
}

// TicketCommand returns "ringrun ticket".
func TicketCommand() *cli.Command {
	return &cli.Command{
		Name: "ticket", Usage: "print one word with which others can join a run", ArgsUsage: "[ADDR]",
		Flags: AskFlags(settings.Table{
			{At: new(time.Duration), Flag: "for", Default: "24h", Help: "the ticket is valid for this `TIME`"},
			{At: new(string), Flag: "at", Help: "others reach the run at these `ADDRESSES` of a router or a cloud: host or host:port,…"},
		}),
		Action: Asking(func(ctx context.Context, c *cli.Command, a *Client) error {
			first, err := a.First(ctx)
			if err != nil {
				return err
			}
			at, err := parseAt(c.String("at"), a.Addr)
			if err != nil {
				return err
			}
			addrs := append(at, a.Addr)
			for _, p := range first.Peers {
				if !slices.Contains(addrs, p.Addr) {
					addrs = append(addrs, p.Addr)
				}
			}
			addrs = slices.DeleteFunc(addrs, membership.OnlyDialsOut)
			if len(addrs) == 0 {
				return errors.New("no peer of this run can be dialed from elsewhere: start one where others reach it, or forward a port to one and say so with -at HOST:PORT")
			}
			addrs = byHost(addrs)
			t := membership.NewTicket(a.Credential.Secret, a.Credential.Run(), addrs[:min(len(addrs), ticketAddrs)], time.Now().Add(c.Duration("for")))
			t.Alike = first.Alike
			fmt.Println(t)
			if !slices.ContainsFunc(t.Addrs, public) {
				fmt.Fprintln(os.Stderr, "ringrun: it is for this network only, as far as the peers' addresses say. If a router forwards a port to one of them, add -at with the address outside")
			}
			fmt.Fprintf(os.Stderr, "ringrun: good until %s for: ringrun -join TICKET PROG\n", t.Expires.Format(time.DateTime))
			return nil
		}),
	}
}

// byHost moves one address of each host to the front: a ticket holds only a few, and must survive the
// loss of one host.
func byHost(addrs []string) []string {
	seen := map[string]bool{}
	var first, more []string
	for _, a := range addrs {
		host, _, _ := net.SplitHostPort(a)
		if seen[host] {
			more = append(more, a)
		} else {
			first = append(first, a)
		}
		seen[host] = true
	}
	return append(first, more...)
}

// parseAt parses the addresses of -at. An address without a port gets the port of peer.
func parseAt(list, peer string) (addrs []string, err error) {
	_, port, err := net.SplitHostPort(peer)
	if err != nil {
		return nil, err
	}
	for _, a := range input.List(list) {
		if _, _, err := net.SplitHostPort(a); err != nil && a != "" {
			a = net.JoinHostPort(strings.Trim(a, "[]"), port)
		}
		if a != "" {
			addrs = append(addrs, a)
		}
	}
	if _, err := hosts.ParseAddrs(strings.Join(addrs, ",")); err != nil && len(addrs) > 0 {
		return nil, fmt.Errorf("-at %s: %w", list, err)
	}
	return addrs, nil
}

// public reports whether an address may be globally reachable. Host names count as public.
func public(addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	return err != nil || at.Addr().IsGlobalUnicast() && !at.Addr().IsPrivate()
}

// ticketAddrs is the most peer addresses in a ticket.
const ticketAddrs = 4

// TicketEnv is the environment variable in which HideTicket passes the ticket.
const TicketEnv = "RINGRUN_TICKET"

// HideTicket re-executes this program with the ticket of -join moved to the environment, because all users
// of a host can read a command line. It returns only if there is no ticket, or with an error.
func HideTicket(args []string) error {
	for i, a := range args {
		if i == 0 || !strings.Contains(a, membership.TicketPrefix) {
			continue
		}
		name, ticket, ok := strings.Cut(a, "=")
		hidden := slices.Clone(args)
		switch {
		case ok && strings.Trim(name, "-") == "join":
			hidden[i] = name + "=" + TicketEnv
		case i == 1, i == 2 && args[1] == "join":
			return console.Usagef("a ticket stands behind -join: ringrun -join TICKET PROG")
		case strings.Trim(args[i-1], "-") == "join":
			ticket, hidden[i] = a, TicketEnv
		default:
			continue
		}
		self, err := os.Executable()
		if err != nil {
			return fmt.Errorf("find ringrun itself: %w", err)
		}
		env := append(os.Environ(), TicketEnv+"="+ticket)
		return fmt.Errorf("start anew without the ticket in sight: %w", syscall.Exec(self, hidden, env))
	}
	return nil
}

// RandomHex returns n random bytes in hex.
func RandomHex(n int) string {
	b := make([]byte, n)
	rand.Read(b) // never fails: see its documentation
	return hex.EncodeToString(b)
}
