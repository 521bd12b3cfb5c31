// Package hosts finds the hosts of a run (from -H, a host file, Slurm or a script), their slots (how many
// workers each may run), and the address that the workers on a host bind.
package hosts

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
)

// A Host is a machine on which workers run. The launcher, doctor and autopsy get their hosts from Find;
// this file parses those of -H and puts workers into their slots.
type Host struct {
	Name  string // as ssh understands it, without brackets
	Slots int
	Local bool   // this host
	Via   source // how another host is reached
}

// A source is a way to run a shell on another host.
type source int

const (
	viaSSH   source = iota
	ViaSlurm        // srun, in the allocation of a Slurm job
)

// Address returns the name without "user@".
func (h Host) Address() string { return h.Name[strings.LastIndex(h.Name, "@")+1:] }

// Loopback reports whether the name is localhost or a loopback address.
func (h Host) Loopback() bool {
	ip := net.ParseIP(h.Address())
	return strings.EqualFold(h.Address(), "localhost") || ip != nil && ip.IsLoopback()
}

// MaxWorkers is the most workers in a run, and so the most slots of a host.
const MaxWorkers = membership.MaxPeers

// parseHosts parses "a:2, me@b, [fe80::1]:4". A host has one slot by default, and the slots of repeated
// entries add up. It also accepts Slurm's "n[01-04]:2" and LSF's "a 2 b 4".
func parseHosts(list string) ([]Host, error) {
	var r slotList
	if err := r.addList(list); err != nil {
		return nil, err
	}
	return r.hosts, nil
}

// splitHosts splits at the commas that do not stand in brackets.
func splitHosts(list string) []string {
	var parts []string
	from, inside := 0, false
	for i, r := range list {
		switch {
		case r == '[' || r == ']':
			inside = r == '['
		case r == ',' && !inside:
			parts = append(parts, list[from:i])
			from = i + 1
		}
	}
	return append(parts, list[from:])
}

func isNumber(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

// A slotList collects hosts in the order in which they are named first.
type slotList struct {
	hosts []Host
	at    map[string]int // by name
}

// addList adds entries that are separated by commas or spaces.
func (r *slotList) addList(list string) error {
	if err := checkNoSlotColumn(splitHosts(list)); err != nil {
		return err
	}
	for _, part := range splitHosts(list) {
		words := input.Words(part)
		if len(words) == 0 {
			return fmt.Errorf("%q has a comma without a host: remove the comma, or check for an empty shell variable", list)
		}
		for len(words) > 0 {
			entry, rest := words[0], words[1:]
			for len(rest) > 0 && isNumber(rest[0]) {
				var err error
				if entry, err = withSlots(entry, rest[0]); err != nil {
					return err
				}
				rest = rest[1:]
			}
			if err := r.add(entry); err != nil {
				return err
			}
			words = rest
		}
	}
	return nil
}

// checkNoSlotColumn refuses a list in which names and numbers alternate, as in a spreadsheet's "node1,8": the numbers
// may be slots or hosts. In any other list a number is a host, such as an alias of ssh.
func checkNoSlotColumn(parts []string) error {
	isCount := func(s string) bool { return isNumber(strings.TrimSuffix(s, ".0")) } // spreadsheets may write 8.0
	if len(parts) == 0 || len(parts)%2 == 1 {
		return nil
	}
	for pair := range slices.Chunk(parts, 2) {
		name, count := input.Trim(pair[0]), input.Trim(pair[1])
		if name == "" || isCount(name) || hasSlots(name) || !isCount(count) {
			return nil
		}
	}

	name := input.Trim(parts[0])
	count := strings.TrimSuffix(input.Trim(parts[1]), ".0")
	return fmt.Errorf("%s after %s may be its slots or another host: write %[2]s:%[1]s for slots, or %[1]s:1 for a host", count, name)
}

// hasSlots reports whether an entry ends with a number of slots.
func hasSlots(entry string) bool {
	return strings.Contains(entry[strings.LastIndex(entry, "]")+1:], ":")
}

// hostList matches an entry with a Slurm range: n[01-04,07]:2.
var hostList = regexp.MustCompile(`^([^\[\]:]*[^\[\]:@]\[[0-9,-]+\][^:]*)(:[^:]*)?$`)

// add adds an entry such as a:2 or n[01-04]:2.
func (r *slotList) add(entry string) error {
	m := hostList.FindStringSubmatch(entry)
	if m == nil {
		return r.addOne(entry)
	}
	names, err := expandNode(m[1])
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := r.addOne(name + m[2]); err != nil {
			return err
		}
	}
	return nil
}

func (r *slotList) addOne(entry string) error {
	h, err := parseHost(entry)
	if err != nil {
		return err
	}
	i, known := r.at[h.Name]
	if !known {
		if r.at == nil {
			r.at = map[string]int{}
		}
		i = len(r.hosts)
		r.at[h.Name] = i
		r.hosts = append(r.hosts, Host{Name: h.Name, Local: IsLocal(h)})
	}
	if h.Slots > MaxWorkers-r.hosts[i].Slots {
		return fmt.Errorf("host %s has more than %d slots: is the number right?", h.Name, MaxWorkers)
	}
	r.hosts[i].Slots += h.Slots
	return nil
}

func parseHost(s string) (Host, error) {
	name, slots := s, "1"
	if open := strings.Index(s, "["); open >= 0 {
		shut := strings.Index(s, "]")
		if shut < open || net.ParseIP(zoneless(s[open+1:shut])) == nil {
			return Host{}, fmt.Errorf("%q is not [address]:slots", s)
		}
		rest := s[shut+1:]
		if rest != "" && rest[0] != ':' {
			return Host{}, fmt.Errorf("%q is not [address]:slots", s)
		}
		name = s[:open] + s[open+1:shut]
		if rest != "" {
			slots = rest[1:]
		}
	} else if lacksBrackets(s) {
		return Host{}, errNoBrackets(s)
	} else if before, after, ok := strings.Cut(s, ":"); ok {
		name, slots = before, after
	}
	n, err := strconv.Atoi(slots)
	if err != nil || n < 1 {
		return Host{}, fmt.Errorf("%q: %q is not a number of slots, 1 or more", s, slots)
	}
	if !validHostName(name) {
		return Host{}, fmt.Errorf("%q is not a host name", name)
	}
	return Host{Name: name, Slots: n}, nil
}

// lacksBrackets reports whether an entry seems to be an IPv6 address without brackets.
func lacksBrackets(entry string) bool {
	return strings.Count(entry, ":") > 1 && !strings.Contains(entry, "[")
}

func errNoBrackets(entry string) error {
	example := "[::1]:2"
	user, address := "", entry
	if at := strings.LastIndex(entry, "@"); at >= 0 {
		user, address = entry[:at+1], entry[at+1:]
	}
	if net.ParseIP(zoneless(address)) != nil {
		example = user + "[" + address + "]"
	}
	return fmt.Errorf("%q: an IPv6 address must be in brackets, as in %s", entry, example)
}

// validHostName refuses names that ssh or a shell would take for an option or a command.
func validHostName(s string) bool {
	if s == "" || s[0] == '-' || s[0] == '@' || s[len(s)-1] == '@' {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune(".-_@:%", r))
	})
}

func zoneless(ip string) string {
	ip, _, _ = strings.Cut(ip, "%")
	return ip
}

// IsLocal reports whether the name means this host and this user, so that
// ssh is not needed.
func IsLocal(h Host) bool {
	if strings.Contains(h.Name, "@") {
		return false
	}
	if h.Loopback() {
		return true
	}
	if ip := net.ParseIP(zoneless(h.Name)); ip != nil {
		return reach.IsOwn(ip)
	}
	own, err := os.Hostname()
	if err != nil {
		return false
	}
	short, _, _ := strings.Cut(own, ".")
	return strings.EqualFold(h.Name, own) || strings.EqualFold(h.Name, short)
}

// Place fills the hosts in order; n = 0 takes all slots. The result maps
// each worker to the index of its host.
func Place(hosts []Host, n int) ([]int, error) {
	all := Slots(hosts)
	switch {
	case n > all:
		return nil, fmt.Errorf("the hosts have only %d slots; give them more, as in -H a:4", all)
	case n == 0:
		n = all
	}
	if n > MaxWorkers {
		return nil, fmt.Errorf("%d workers are too many: a run has at most %d", n, MaxWorkers)
	}
	place := make([]int, 0, n)
	for i, h := range hosts {
		for range min(h.Slots, n-len(place)) {
			place = append(place, i)
		}
	}
	return place, nil
}

// Patience extends a timeout for starting something on the host, if that takes a login or a step of Slurm.
func (h Host) Patience(d time.Duration) time.Duration {
	switch {
	case h.Via == ViaSlurm:
		return max(d, stepWait)
	case !h.Local:
		return max(d, LoginWait)
	}
	return d
}

// LoginCommand returns the command with which the user can log in to the host, for messages.
func (h Host) LoginCommand() string {
	if h.Via == ViaSlurm {
		return "srun --overlap -w " + h.Name
	}
	return "ssh " + h.Name
}

const (
	// LoginWait is the timeout of a login by ssh to a host whose sshd answers.
	LoginWait = time.Minute
	// SrunWait is the timeout of the first command on a Slurm node, which may still be booting or running
	// its site's prolog. If the node fails, Slurm reports that earlier.
	SrunWait = 30 * time.Minute
	// stepWait is the timeout for Slurm to start a further job step on a node.
	stepWait = 2 * time.Minute
)

// DoctorCall returns the ringrun doctor command line that checks these hosts; "" if all are local.
func DoctorCall(hosts []Host) string {
	var names []string
	others := false
	for _, h := range hosts {
		name := h.Name
		if strings.Contains(name, ":") {
			name = strings.TrimSuffix(name, h.Address()) + "[" + h.Address() + "]"
		}
		names = append(names, name)
		others = others || !h.Local
	}
	switch {
	case !others:
		return ""
	case hosts[0].Via == ViaSlurm:
		return "ringrun doctor"
	}
	return "ringrun doctor -H " + strings.Join(names, ",")
}

// IsForeign reports whether s is an IP address at which this host cannot listen.
func IsForeign(s string) bool {
	ip := net.ParseIP(s)
	return ip != nil && !ip.IsUnspecified() && !ip.IsLoopback() && !reach.IsOwn(ip)
}

// BindAddress chooses the address of this host at which the peers on other
// hosts reach its workers. It goes by routes, not by interface names, and prefers in this order:
//   - an address by which others have reached this host already;
//   - the address from which this host sends to one of them;
//   - any address that is valid beyond this host.
//
// With no other host, and when all that is known is loopback, it is loopback.
func BindAddress(reached, toward []string) string {
	for _, s := range reached {
		if ip := net.ParseIP(s); ip != nil && !ip.IsLoopback() && reach.IsOwn(ip) {
			return s
		}
	}
	loopback := ""
	for _, t := range toward {
		ip := sourceAddress(t)
		switch {
		case ip == nil:
		case !ip.IsLoopback():
			return ip.String()
		case loopback == "":
			loopback = ip.String()
		}
	}
	if loopback != "" {
		return loopback
	}
	if len(reached)+len(toward) > 0 {
		if own, _ := reach.Own(); len(own) > 0 {
			return own[0].Addr().String()
		}
	}
	return "127.0.0.1"
}

// sourceAddress returns the local address from which this host would send to other, or nil if there is
// no route. It sends nothing to other.
func sourceAddress(other string) net.IP {
	d := net.Dialer{Timeout: 2 * time.Second} // limits the DNS lookup
	c, err := d.Dial("udp", net.JoinHostPort(other, "9"))
	if err != nil {
		return nil
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).IP
}

// ParseAddrs reads a list of host:port.
func ParseAddrs(list string) ([]string, error) {
	var addrs []string
	for _, a := range input.List(list) {
		h, p, err := net.SplitHostPort(a)
		if err != nil || h == "" {
			return nil, console.Usagef("%q is not host:port", a)
		}
		if port, err := strconv.ParseUint(p, 10, 16); err != nil || port == 0 {
			return nil, console.Usagef("%q is not a port", p)
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

// Of returns the hosts of addresses that are host:port.
func Of(addrs []string) []string {
	var hosts []string
	for _, a := range addrs {
		if h, _, err := net.SplitHostPort(a); err == nil {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

// ParseListen parses a listen address. A port without a host means 127.0.0.1.
func ParseListen(s string) (string, error) {
	if s == "" {
		return "", nil
	}
	if _, err := strconv.Atoi(s); err == nil {
		s = ":" + s
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return "", fmt.Errorf("expected a port, or host:port")
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", fmt.Errorf("%q is not a port", port)
	}
	return net.JoinHostPort(cmp.Or(host, "127.0.0.1"), port), nil
}

// Slots returns how many slots the hosts have together.
func Slots(hosts []Host) int {
	n := 0
	for _, h := range hosts {
		n += h.Slots
	}
	return n
}
