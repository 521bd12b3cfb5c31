package doctor

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

// A Servant runs the checks on one host. The agent, ringrun's process on that host, passes it the
// requests of "ringrun doctor". The second half of this file is Explain, which turns ssh errors into advice.
type Servant struct {
	// Bind chooses the address of this host that peers bind, as in a run.
	Bind func(reached, toward []string) string

	echo *echo
}

// A Request is one command to a Servant. At most one field besides ID is set; with none, the reply
// carries only the host's time.
type Request struct {
	ID     int     `json:"id"`
	Open   *Open   `json:"open,omitempty"`
	Query  *Query  `json:"query,omitempty"`
	Target *Target `json:"target,omitempty"`
}

// Open starts the host's echo server, and asks for the address that its peers would bind.
type Open struct {
	Name    string   `json:"name"` // of this host, for the others
	Token   Token    `json:"token"`
	Port    int      `json:"port,omitempty"`
	Reached []string `json:"reached,omitempty"` // addresses by which it was reached
	Toward  []string `json:"toward,omitempty"`  // addresses of the others
}

// A Reply answers the request of the same ID.
type Reply struct {
	ID    int       `json:"id"`
	Now   time.Time `json:"now"`
	Port  int       `json:"port,omitempty"`
	Use   string    `json:"use,omitempty"` // the address that peers here bind
	Facts *Facts    `json:"facts,omitempty"`
	Ways  []Way     `json:"ways,omitempty"`
	Error string    `json:"error,omitempty"`
}

// Serve answers one request. An Open request, like Close, must not run concurrently with others.
func (s *Servant) Serve(ctx context.Context, r Request) Reply {
	reply := Reply{ID: r.ID, Now: time.Now()}
	var err error
	switch {
	case r.Open != nil:
		reply.Use = s.Bind(r.Open.Reached, r.Open.Toward)
		reply.Port, err = s.open(*r.Open)
	case r.Query != nil:
		f := Gather(ctx, *r.Query)
		reply.Facts = &f
	case r.Target != nil:
		reply.Ways = Probe(ctx, *r.Target)
	}
	if err != nil {
		reply.Error = err.Error()
	}
	return reply
}

var errOpen = errors.New("doctor: the listener for probes is already open")

func (s *Servant) open(o Open) (int, error) {
	if s.echo != nil {
		return 0, errOpen
	}
	e, err := listenEcho("", o.Port, o.Token, o.Name)
	if err != nil {
		return 0, err
	}
	s.echo = e
	return e.Addr().Port, nil
}

// Close stops the echo server.
func (s *Servant) Close() {
	if s.echo != nil {
		s.echo.Close()
		s.echo = nil
	}
}

// An explanation is the cause and remedy for a message of another program.
type explanation struct {
	words         string // a part of the message
	cause, remedy string // HOST stands for the host as ssh gets it, and NAME for that without a user
}

const (
	closedCause  = "sshd closed the connection before the login: too many connections, or it refuses this address"
	closedRemedy = "see MaxStartups and PerSourcePenalties in sshd_config, /etc/hosts.deny and fail2ban there"
)

// sshWords are matched in order, before hostWords, against the messages of ssh and the remote shell.
var sshWords = []explanation{
	{"IDENTIFICATION HAS CHANGED", "the host key has changed: the host was reinstalled, or another host answers at its address",
		"if that is expected: ssh-keygen -R NAME; ssh HOST"},
	{"Host key verification failed", "the host key is not in this user's known_hosts, and ringrun does not prompt to accept it",
		"ssh HOST once by hand, or ssh-keyscan NAME >>~/.ssh/known_hosts"},
	{"host key is known for", "the host key is not in this user's known_hosts, and ringrun does not prompt to accept it",
		"ssh HOST once by hand, or ssh-keyscan NAME >>~/.ssh/known_hosts"},
	{"Too many authentication failures", "ssh-agent offers too many keys before the right one",
		"in ~/.ssh/config: Host NAME, IdentitiesOnly yes, IdentityFile KEY"},
	{"Could not resolve hostname", "neither /etc/hosts nor DNS nor ~/.ssh/config knows that name",
		"check the spelling; add it to /etc/hosts, or HostName to ~/.ssh/config; or write its address in -H"},
	{"Connection refused", "the host is up but no sshd listens at that port, or a firewall rejects it, perhaps for a limit on the rate of logins",
		"start sshd there (systemctl start sshd), or name its Port in ~/.ssh/config; after many logins, wait 30 s"},
	{"No route to host", "the host does not answer on its network, or a firewall reports it as unreachable",
		"is it up, and the address right? ip route get NAME; ping NAME"},
	{"Network is unreachable", "this host has no route to that network", "ip route; bring up the interface, VPN or default route to it"},
	{"banner exchange", "sshd has not answered: it is overloaded, another program has its port, a proxy is slow, or the host behind the proxy is down",
		"in ~/.ssh/config, name its Port or raise ConnectTimeout; see MaxStartups and PerSourcePenalties in sshd_config"},
	{"administratively prohibited", "the jump host does not forward connections to that host", "see AllowTcpForwarding and PermitOpen in its sshd_config"},
	{"Operation timed out", "a firewall drops the packets, or the host is down", "is it up? let TCP port 22 pass, or name a ProxyJump in ~/.ssh/config"},
	{"Connection timed out", "a firewall drops the packets, or the host is down", "is it up? let TCP port 22 pass, or name a ProxyJump in ~/.ssh/config"},
	{"Bad configuration option", "ssh does not understand its own configuration", "correct the line that ssh reports"},
	{"executable file not found", "there is no ssh client on this host", "install it: openssh-client"},
	{"Bad owner or permissions", "other users can write to the configuration of ssh", "chmod 600 the file that ssh reports"},
	{"command-line and remote command", "the configuration of ssh has a RemoteCommand for that host", "add another Host for it to ~/.ssh/config, without that line"},
	{"unix_listener: ", "ssh cannot create the socket of a shared connection", "correct ControlPath in ~/.ssh/config"},

	// These come late, since ssh also warns about keys when it fails for another reason.
	{"UNPROTECTED PRIVATE KEY", "other users can read the private key, so ssh does not use it", "chmod 600 KEY"},
	{"invalid format", "the private key file is damaged, or is not a key", "check it with ssh-keygen -y -f KEY, or name another IdentityFile"},
	{"Permission denied (keyboard-interactive", "the host asks for a password or a second factor, and there is nobody to ask",
		"start ringrun in the foreground of a terminal; or set ControlMaster auto, ControlPath and ControlPersist in ~/.ssh/config, and ssh HOST once by hand"},
	{"Permission denied (", "the host accepts none of the keys that ssh offers without a password",
		"ssh-copy-id HOST; ssh-add, if the key has a passphrase; name another user or key in ~/.ssh/config; or, to type a password, start ringrun in the foreground of a terminal"},

	// Any failure of a jump host ends with one of these too.
	{"kex_exchange_identification", closedCause, closedRemedy},
	{"Connection closed by", closedCause, closedRemedy},
}

// srunWords replace sshWords for messages of srun, or about it.
var srunWords = []explanation{
	{`"srun": executable file not found`, "this is the allocation of a Slurm job, and its srun is not in PATH",
		"add it (module load slurm); or -H localhost, for this host alone"},
}

// hostWords match the messages of the remote shell.
var hostWords = []explanation{
	{"account is currently not available", "that user may not run programs there", "name another user: user@NAME"},
	{"Password change required", "that user's password has expired", "ssh HOST once by hand, and change it"},
	{"No space left on device", "the disk of its cache directory is full, or has no inode free", "free some space; or name a directory on a larger disk: -cache DIR"},
	{"Disk quota exceeded", "this user's quota on the disk of its cache directory is used up", "free some space; or name another directory: -cache DIR"},
	{"Read-only file system", "the file system of its cache directory cannot be written", "mount -o remount,rw there; or name another directory: -cache DIR"},
	{"HOME is not set", "that user has no home directory there, so ringrun has nowhere to copy the program", "give it one (usermod -d), or name a directory: -cache DIR"},
	{"mkdir: ", "its cache directory cannot be made", "let that user write there; or name another directory: -cache DIR"},
	{"Exec format error", "the program was built for another CPU architecture or operating system", "build it for that host: GOOS=… GOARCH=… go build"},
	{"cannot execute binary file", "the program was built for another CPU architecture or operating system", "build it for that host: GOOS=… GOARCH=… go build"},
	{"annot execute", "its cache directory is mounted noexec, or the file there is damaged", "mount -o remount,exec there; or name another directory: -cache DIR"},
	{"Permission denied", "its cache directory is not this user's, or is mounted noexec", "chown or mount -o remount,exec there; or name another directory: -cache DIR"},
	{"srun: ", "Slurm does not start a step on that host", "check the node with sinfo -n HOST, and check with squeue that the allocation still exists"},
}

// Explain returns why a host cannot be used, given the error output of ssh, srun or the remote shell.
// It returns nil if it does not recognize the output.
func Explain(host, said string) *Trouble {
	for _, e := range explanationsFor(said) {
		if strings.Contains(said, e.words) {
			named := strings.NewReplacer("HOST", host, "NAME", host[strings.LastIndex(host, "@")+1:])
			return &Trouble{Said: lineWith(said, e.words), Cause: e.cause, Remedy: named.Replace(e.remedy)}
		}
	}
	return nil
}

// explanationsFor returns those of the program that has failed. If said ends with the exit status, that tells ssh from the
// remote shell, whose messages have words such as "Permission denied" in common.
func explanationsFor(said string) []explanation {
	switch {
	case strings.Contains(said, "srun: "), strings.Contains(said, `"srun"`):
		return slices.Concat(srunWords, hostWords)
	case strings.HasSuffix(said, "\nexit status 255"):
		return sshWords
	case strings.Contains(said, "\nexit status "):
		return hostWords
	}
	return slices.Concat(sshWords, hostWords)
}

// lineWith returns the last line that contains words, or else the last non-empty line.
func lineWith(said, words string) string {
	last, with := "", ""
	for line := range strings.Lines(said) {
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		if last = line; strings.Contains(line, words) {
			with = strings.Trim(line, "@ ")
		}
	}
	return cmp.Or(with, last)
}
