package rtc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/pion/stun"
	"github.com/pion/turn/v2"
	"github.com/pion/webrtc/v3"
	"go.uber.org/zap"
)

// STUN and TURN servers: a goroutine per server probes whether it works, and the functions at the end
// parse server addresses. A server that fails is logged and left out of new connections, because it
// would delay each of them.

// A serverProbe is one URL of Config.Servers, with the result of its last probe.
type serverProbe struct {
	Server
	recheck chan struct{} // requests another probe; capacity 1

	mu   sync.Mutex    // guards the fields below
	err  error         // of the last probe; nil also before the first
	took time.Duration // duration of the last probe
}

const (
	serverTimeout = 5 * time.Second // for the answer of a server
	firstRetry    = time.Second     // doubles
	maxRetry      = 30 * time.Second
	bindRetry     = 500 * time.Millisecond
	mostGather    = 3 * time.Second // the longest that a slow server extends Config.Gather to
)

// watchServer probes a server at once, on request, and with backoff while it fails.
func (t *Transport) watchServer(ctx context.Context, h *serverProbe) {
	for pause := firstRetry; ; {
		begun := time.Now()
		err := h.probe(ctx, t.cfg.Logger)
		if ctx.Err() != nil {
			return
		}
		h.mu.Lock()
		was := h.err
		h.err, h.took = err, time.Since(begun)
		h.mu.Unlock()
		retry := (<-chan time.Time)(nil)
		if err == nil {
			pause = firstRetry
		} else {
			retry, pause = time.After(pause), min(2*pause, maxRetry)
		}
		switch {
		case err != nil && was == nil:
			t.cfg.Logger.Warn(fmt.Sprintf("links: %s %v. The peers continue without this server", h.URLs[0], err))
		case err == nil && was != nil:
			t.cfg.Logger.Info(fmt.Sprintf("links: %s works now", h.URLs[0]))
		}
		select {
		case <-h.recheck:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// probe makes the request that a connection would make: a STUN binding or a TURN allocation.
func (h *serverProbe) probe(ctx context.Context, log *zap.Logger) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	u, err := stun.ParseURI(h.URLs[0])
	if err != nil {
		return err
	}
	conn, err := dialServer(ctx, u)
	if err != nil {
		return fmt.Errorf("cannot be reached: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if u.Scheme == stun.SchemeTypeSTUN {
		err = bind(conn)
	} else {
		err = h.allocate(ctx, conn, log)
	}
	if err != nil && ctx.Err() != nil {
		return errors.New("does not answer")
	}
	return err
}

func dialServer(ctx context.Context, u *stun.URI) (net.Conn, error) {
	addr := net.JoinHostPort(u.Host, fmt.Sprint(u.Port))
	var d net.Dialer
	switch {
	case u.Scheme == stun.SchemeTypeSTUN:
		if c, err := d.DialContext(ctx, "udp4", addr); err == nil { // pion uses both IPv4 and IPv6
			return c, nil
		}
		return d.DialContext(ctx, "udp6", addr)
	case u.Proto == stun.ProtoTypeUDP: // pion supports TURN over IPv4 only
		return d.DialContext(ctx, "udp4", addr)
	case u.Scheme == stun.SchemeTypeTURNS:
		return (&tls.Dialer{Config: &tls.Config{ServerName: u.Host}}).DialContext(ctx, "tcp4", addr)
	}
	return d.DialContext(ctx, "tcp4", addr)
}

// bind repeats a STUN binding request until an answer arrives or conn fails.
func bind(conn net.Conn) error {
	question := stun.MustBuild(stun.TransactionID, stun.BindingRequest)
	answer := make([]byte, 1500)
	for {
		if _, err := conn.Write(question.Raw); err != nil {
			return err
		}
		_ = conn.SetReadDeadline(time.Now().Add(bindRetry)) // if conn is closed, Read reports it
		if _, err := conn.Read(answer); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
}

// allocate gets an address from a TURN server, and gives it back.
func (h *serverProbe) allocate(ctx context.Context, conn net.Conn, log *zap.Logger) error {
	var packets net.PacketConn = connected{conn}
	if _, ok := conn.(*net.UDPConn); !ok {
		packets = turn.NewSTUNConn(conn)
	}
	password, _ := h.Credential.(string)
	c, err := turn.NewClient(&turn.ClientConfig{
		TURNServerAddr: conn.RemoteAddr().String(), Conn: packets, Username: h.Username, Password: password, LoggerFactory: logs{log},
	})
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() {
		conn.Close() // first, so that no further request starts
		c.Close()
	})()
	if err := c.Listen(); err != nil {
		return err
	}
	relay, err := c.Allocate()
	switch {
	case err == nil:
		return relay.Close()
	case strings.Contains(err.Error(), "error response"): // pion has no type for it
		return fmt.Errorf("rejects user %q with this password: %w", h.Username, err)
	}
	return fmt.Errorf("does not answer as a TURN server: %w", err)
}

// connected makes a net.PacketConn of a connected UDP socket, which reports ICMP errors.
type connected struct{ net.Conn }

func (c connected) ReadFrom(b []byte) (int, net.Addr, error) {
	n, err := c.Read(b)
	return n, c.RemoteAddr(), err
}

func (c connected) WriteTo(b []byte, _ net.Addr) (int, error) { return c.Write(b) }

// servers returns the servers for a new connection, and how long to wait for their answers.
func (t *Transport) servers() (all []Server, gather time.Duration) {
	gather = t.cfg.Gather
	for _, h := range t.probes {
		h.mu.Lock()
		if h.err == nil {
			all = append(all, h.Server)
			gather = max(gather, min(2*h.took, mostGather))
		}
		h.mu.Unlock()
	}
	if t.cfg.Find != nil {
		for _, addr := range t.cfg.Find() {
			if s, err := STUN(addr); err == nil {
				all = append(all, s)
			}
		}
	}
	return all, gather
}

// recheckServers has all servers probed again, after a connection timed out waiting for them.
func (t *Transport) recheckServers() {
	for _, h := range t.probes {
		select {
		case h.recheck <- struct{}{}:
		default:
		}
	}
}

// A Server tells peers their public address (STUN), or relays traffic between peers that
// cannot reach each other directly (TURN).
type Server = webrtc.ICEServer

// The ports of STUN and TURN, and of TURN over TLS.
const (
	defaultPort = "3478"
	securePort  = "5349"
)

// STUN returns the server at host:port, or host.
func STUN(addr string) (Server, error) {
	addr, err := hostPort(strings.TrimPrefix(addr, "stun:"), defaultPort)
	return Server{URLs: []string{"stun:" + addr}}, err
}

// TURN returns the server that user:password@host:port names, or user:password@host. It may
// be written as a URL, with turn: or turns: before it and ?transport=tcp behind it. After turn://
// or turns:// the user and the password are percent-encoded. Errors quote nothing: in a text that
// is wrong, any part may be the password.
func TURN(text string) (Server, error) {
	at := strings.LastIndexByte(text, '@')
	user, password, secure, loginErr := login(text[:max(at, 0)])
	addr, transport, _ := strings.Cut(text[at+1:], "?transport=")
	if at < 0 {
		addr = strings.TrimPrefix(strings.TrimPrefix(addr, "turns:"), "turn:")
	}
	scheme, port := "turn:", defaultPort
	if secure {
		scheme, port = "turns:", securePort
	}
	addr, err := hostPort(strings.TrimSuffix(addr, "/"), port)
	switch {
	case err != nil && at < 0:
		return Server{}, errors.New("has no @ before a server: write user:password@host:port")
	case err != nil:
		return Server{}, err
	}
	switch {
	case loginErr != nil:
		return Server{}, loginErr
	case user == "" || password == "":
		return Server{}, errors.New("expected a user and a password: user:password@host:port")
	case transport == "" && secure:
		transport = "tcp"
	case transport == "":
		transport = "udp"
	case transport != "udp" && transport != "tcp" || secure && transport == "udp":
		return Server{}, errors.New("expected turn: with udp or tcp, or turns: with tcp")
	}
	return Server{URLs: []string{scheme + addr + "?transport=" + transport}, Username: user, Credential: password}, nil
}

var (
	turnScheme  = regexp.MustCompile(`^(?i:turn(s?):(//)?)`)
	otherScheme = regexp.MustCompile(`^(?i:https?|stuns?|tcp|udp|d?tls|wss?)://.*:`)

	// twoServers matches a password that holds the address of a server and then the next server's user. The address
	// must be unmistakable, since a password may have any of these characters: it has a domain, a port or brackets.
	twoServers = regexp.MustCompile(`@(([\w-]+\.)+[a-zA-Z][\w-]+|(\d+\.){3}\d+|\[[\w:%]+\]|localhost|[\w-]+:\d+)(:\d+)?/?(\?transport=\w+)?[\s\pZ;]+[^\s:]+:`)
)

// login parses what stands before the @. The name of a time-limited user has a colon itself: 1798761600:user.
func login(who string) (user, password string, secure bool, err error) {
	encoded := false
	if m := turnScheme.FindStringSubmatch(who); m != nil && !isUserName(m[0], who) {
		who, secure, encoded = who[len(m[0]):], m[1] != "", m[2] != ""
	}
	switch {
	case otherScheme.MatchString(who):
		return "", "", false, errors.New("expected turn:// or turns:// at the beginning, or neither")
	case twoServers.MatchString(who):
		return "", "", false, errors.New("may be two servers, or one: separate two servers with a comma; for an @ in a password, begin with turn:// and write %40")
	}
	user, password, _ = strings.Cut(who, ":")
	if name, rest, more := strings.Cut(password, ":"); more && len(user) >= 10 && strings.Trim(user, "0123456789") == "" {
		user, password = user+":"+name, rest
	}
	if !encoded {
		return user, password, secure, nil
	}
	user, err1 := url.PathUnescape(user)
	password, err2 := url.PathUnescape(password)
	if err1 != nil || err2 != nil {
		return "", "", false, errors.New("has a % without two hex digits: after turn://, write %25 for a percent sign")
	}
	return user, password, secure, nil
}

// isUserName reports whether what looks like a scheme is the user, as in TURN:password.
func isUserName(scheme, who string) bool {
	return scheme != strings.ToLower(scheme) && strings.HasSuffix(scheme, ":") && strings.Count(who, ":") == 1
}

// hostPort completes and checks an address.
func hostPort(s, defaultPort string) (string, error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		host, port = strings.Trim(s, "[]"), defaultPort
	}
	_, err = net.LookupPort("udp", port)
	if host == "" || strings.ContainsAny(host, "/?@; \t\n") || strings.Contains(host, ":") && net.ParseIP(host) == nil || err != nil {
		return "", errors.New("expected a server as host:port")
	}
	return net.JoinHostPort(host, port), nil
}
