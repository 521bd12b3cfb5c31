package runs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
	"golang.org/x/term"
)

// Tickets: "ringrun ticket" prints one, and ReadTicket finds one where an address may stand. A ticket is one word with
// a key and some addresses of peers, with which others can join until it expires.

// TicketCommand returns "ringrun ticket".
func TicketCommand() *cli.Command {
	return &cli.Command{
		Name: "ticket", Usage: "print a ticket, a token with which other people can join a run", ArgsUsage: "[ADDR]",
		Description: `A user who joins with the ticket is a guest, and remains one after the ticket has expired. A guest trains,
and can use status, top and ui. Only the run's owner can read logs, stacks and black boxes, stop the run, drain other
users' peers and create tickets. ringrun drain -forget bans a guest.`,
		Flags: AskFlags(settings.Table{
			{At: new(time.Duration), Flag: "for", Default: "24h", Help: "the ticket is valid for this `TIME`"},
			{At: new(int), Flag: "uses", Default: strconv.Itoa(membership.MaxUses), Min: "1", Max: strconv.Itoa(membership.MaxUses),
				Help: "the ticket can be used for `N` starts of ringrun -join"},
			{At: new(bool), Flag: "owner", Help: "give the ticket's holder the run's secret, and with it all rights of the owner, permanently"},
			{At: new(string), Flag: "at", Help: "the public `ADDRESSES` that a router or a cloud forwards to the run: host or host:port,…"},
		}),
		Action: Asking(printTicket),
	}
}

func printTicket(ctx context.Context, c *cli.Command, a *Client) error {
	if c.Duration("for") <= 0 {
		return console.Usagef("-for %v: expected more than 0, such as 1h", c.Duration("for"))
	}
	if err := a.Credential.OwnerOnly("make tickets"); err != nil {
		return err
	}
	first, err := a.First(ctx)
	if err != nil {
		return err
	}
	var addrs []string // of the owner's peers: a guest's cannot certify a key
	for _, p := range append([]elastic.StatusPeer{{ID: first.ID, Addr: a.Addr}}, first.Peers...) {
		if membership.GuestOf(p.ID) == "" && !slices.Contains(addrs, p.Addr) {
			addrs = append(addrs, p.Addr)
		}
	}
	at, err := parseAt(c.String("at"), append(addrs, a.Addr)[0])
	if err != nil {
		return err
	}
	if addrs = byHost(slices.DeleteFunc(append(at, addrs...), membership.OnlyDialsOut)); len(addrs) == 0 {
		return errors.New("none of the run owner's peers accepts connections from other hosts: start a peer on a reachable host, " +
			"with the secret or an -owner ticket, or forward a port to a peer and give it with -at HOST:PORT")
	}
	terms := membership.Invitation{Expires: time.Now().Add(c.Duration("for")), Owner: c.Bool("owner")}
	if c.IsSet("uses") {
		terms.Uses = c.Int("uses")
	}
	t, err := membership.Invite(a.Credential.Secret, a.Credential.Run(), addrs[:min(len(addrs), ticketAddrs)], terms)
	if err != nil {
		return err
	}
	t.Alike = first.Alike
	fmt.Println(t)
	explainTicket(console.NewPrinter(os.Stdout, os.Stderr), t, terms)
	return nil
}

func explainTicket(out *console.Printer, t membership.Ticket, terms membership.Invitation) {
	if !slices.ContainsFunc(t.Addrs, public) {
		out.Note("the peers have only private addresses, so the ticket works only in their network. " +
			"If a router forwards a port to one of them, give the public address with -at")
	}
	if slices.Contains(t.Alike, "RINGRUN_TLS=never") {
		out.Note("the run has -tls never, but the links of peers that join with a ticket are still encrypted")
	}
	if terms.Owner {
		out.Note("the ticket's holder gets the secret of the run, and cannot be banned later")
	} else {
		out.Note("the ticket's holder is a guest, who trains and sees the model and the run's status; -owner grants full rights")
	}
	uses := ""
	if terms.Uses > 0 {
		uses = ", for " + console.Count(terms.Uses, "use")
	}
	out.Note("the ticket is good until %s%s; to use it: ringrun -join TICKET PROG", t.Expires.Format(time.DateTime), uses)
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

// ReadTicket returns the ticket that an argument is or names, or nil if it is none. "-" stands for standard input.
func ReadTicket(arg string) (*membership.Ticket, error) {
	switch {
	case arg == "-":
		if term.IsTerminal(int(os.Stdin.Fd())) {
			fmt.Fprintln(os.Stderr, "ringrun: paste the ticket, and press Enter")
		}
		return scanTicket(os.Stdin)
	case arg == TicketEnv:
		arg = os.Getenv(TicketEnv)
		os.Unsetenv(TicketEnv) // ssh, go and scripts need not inherit it
	case !membership.ContainsTicket(arg):
		if slices.ContainsFunc(input.List(arg), func(a string) bool { return len(a) > longestHost && !strings.Contains(a, ":") }) {
			return nil, fmt.Errorf("%w; a ticket begins with %s", membership.ErrTicket, membership.TicketPrefix)
		}
		return nil, nil
	}
	t, err := membership.ParseTicket(arg)
	return &t, err
}

// longestHost is the maximum length of a DNS label. A longer word that is no address is taken for a damaged
// ticket, which is secret and must not appear in an error.
const longestHost = 63

// maxTicketText bounds the text in which scanTicket looks.
const maxTicketText = 64 << 10

// scanTicket reads until the text so far has a whole ticket, so it waits for no end of the input.
func scanTicket(r io.Reader) (*membership.Ticket, error) {
	var all []byte
	failed := membership.ErrTicket
	for b, more := make([]byte, maxTicketText), true; more && len(all) < maxTicketText; {
		n, err := r.Read(b)
		all, more = append(all, b[:n]...), err == nil
		text, _ := io.ReadAll(input.Reader(bytes.NewReader(all))) // not checked, since only the ticket in it counts
		t, err := membership.ParseTicket(string(text))
		if failed = err; err == nil {
			return &t, nil
		}
	}
	return nil, fmt.Errorf("standard input: %w", failed)
}

// HideTicket re-executes this program with a ticket moved to the environment, because all users of a host can read a
// command line. That is the ticket of -join, or one given to a subcommand of root. HideTicket returns only if there is
// none, or with an error.
func HideTicket(root *cli.Command, args []string) error {
	for i, a := range args {
		if i == 0 || !membership.ContainsTicket(a) {
			continue
		}
		flag, ticket, joined := strings.Cut(a, "=")
		hidden := slices.Clone(args)
		if hidden[i] = flag + "=" + TicketEnv; !joined || !strings.HasPrefix(a, "-") {
			flag, ticket, hidden[i] = args[i-1], a, TicketEnv
		}
		switch {
		case root.Command(args[1]) != nil, strings.HasPrefix(flag, "-") && strings.Trim(flag, "-") == "join":
		case i == 1, i == 2 && (args[1] == "join" || args[1] == "-H"):
			return console.Usagef("a ticket must follow -join: ringrun -join TICKET PROG")
		default:
			continue
		}
		self, err := os.Executable()
		if err != nil {
			return fmt.Errorf("find the ringrun executable: %w", err)
		}
		os.Setenv(TicketEnv, ticket)
		return fmt.Errorf("re-execute ringrun to hide the ticket from the process list: %w", syscall.Exec(self, hidden, os.Environ()))
	}
	return nil
}
