package rtc

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pion/turn/v2"
	"github.com/pion/webrtc/v3"
	"github.com/ringrun/ringrun/ring/ringtest"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

const (
	realm  = "ring"
	secret = "of the test"
)

// turnServer starts a TURN server on loopback and returns its URL.
func turnServer(t *testing.T) webrtc.ICEServer {
	t.Helper()
	socket := listenUDP(t)
	s, err := turn.NewServer(turn.ServerConfig{
		Realm:         realm,
		LoggerFactory: logs{zap.NewNop()},
		AuthHandler: func(user, realm string, _ net.Addr) ([]byte, bool) {
			return turn.GenerateAuthKey(user, realm, secret), true
		},
		PacketConnConfigs: []turn.PacketConnConfig{{
			PacketConn:            socket,
			RelayAddressGenerator: &turn.RelayAddressGeneratorStatic{RelayAddress: net.IPv4(127, 0, 0, 1), Address: "127.0.0.1"},
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return webrtc.ICEServer{URLs: []string{"turn:" + socket.LocalAddr().String() + "?transport=udp"}, Username: "peer", Credential: secret}
}

func listenUDP(t *testing.T) net.PacketConn {
	t.Helper()
	socket, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	return socket
}

func (w *wire) peerWith(t *testing.T, cfg Config) *Transport {
	t.Helper()
	cfg.Signal = post{w, cfg.ID}
	if cfg.Local == nil {
		cfg.Local = loopback
	}
	tr, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return tr
}

// Two peers that cannot reach each other meet at a TURN server.
func TestRelay(t *testing.T) {
	t.Parallel()
	servers := []webrtc.ICEServer{turnServer(t)}
	w := newWire()
	a := w.peerWith(t, Config{ID: "a", Servers: servers, RelayOnly: true, Loopback: true})
	b := w.peerWith(t, Config{ID: "b", Servers: servers, RelayOnly: true, Loopback: true})
	start := time.Now()
	from, to := pair(t, a, b, 1, 0)
	t.Logf("open after %v", time.Since(start))
	send(t, from, 1, make([]byte, frameBytes))
	recv(t, to)
	send(t, to, 2, []byte("and back"))
	recv(t, from)
	p, err := from.(*link).conn.dtls.ICETransport().GetSelectedCandidatePair()
	if err != nil || p.Local.Typ != webrtc.ICECandidateTypeRelay {
		t.Errorf("the link runs over %v, %v; want a relay", p, err)
	}
}

// A server that does not answer costs no more than Config.Gather.
func TestSilentServer(t *testing.T) {
	leakCheck(t)
	servers := []webrtc.ICEServer{{URLs: []string{"stun:" + listenUDP(t).LocalAddr().String()}}}
	w := newWire()
	a := w.peerWith(t, Config{ID: "a", Servers: servers, Gather: time.Nanosecond, Loopback: true})
	b := w.peerWith(t, Config{ID: "b", Servers: servers, Gather: time.Nanosecond, Loopback: true})
	from, to := pair(t, a, b, 1, 0)
	if s := from.(*link).conn.pc.ICEGatheringState(); s == webrtc.ICEGatheringStateComplete { // pion itself gives up after 5 s
		t.Error("the link has waited for the server")
	}
	send(t, from, 1, nil)
	recv(t, to)
}

// Peers with no address in common say so, instead of waiting.
func TestNoAddress(t *testing.T) {
	leakCheck(t)
	a := newWire().peerWith(t, Config{ID: "a", RelayOnly: true})
	ctx := testContext(t, 4*soon)
	if o := <-dial(ctx, a, "b", 1, 0); o.err == nil || ctx.Err() != nil {
		t.Errorf("Dial without any address to offer: %v, want an error at once", o.err)
	}
}

// Servers are written as their sites and manuals write them.
func TestParseServer(t *testing.T) {
	for _, tt := range []struct{ text, url, user, password string }{
		{"alice:secret@turn.example.org", "turn:turn.example.org:3478?transport=udp", "alice", "secret"},
		{"turn:alice:s@c:ret@turn.example.org:80", "turn:turn.example.org:80?transport=udp", "alice", "s@c:ret"},
		{"turn:alice:secret@203.0.113.1?transport=tcp", "turn:203.0.113.1:3478?transport=tcp", "alice", "secret"},
		{"turns:alice:secret@turn.example.org", "turns:turn.example.org:5349?transport=tcp", "alice", "secret"},
		{"1798761600:alice:c2Vj/mV0+A==@turn.example.org", "turn:turn.example.org:3478?transport=udp", "1798761600:alice", "c2Vj/mV0+A=="},
		{"turn://alice:secret@turn.example.org/", "turn:turn.example.org:3478?transport=udp", "alice", "secret"},
		{"TURNS://a%40b:se%2Cc+ret@turn.example.org", "turns:turn.example.org:5349?transport=tcp", "a@b", "se,c+ret"},
		{"a@b:se%2C c%ret@turn.example.org", "turn:turn.example.org:3478?transport=udp", "a@b", "se%2C c%ret"},
	} {
		s, err := TURN(tt.text)
		if err != nil || s.URLs[0] != tt.url || s.Username != tt.user || s.Credential != tt.password {
			t.Errorf("TURN(%q) = %+v, %v; want %+v", tt.text, s, err, tt)
		}
	}
	for text, want := range map[string]string{
		"turn:turn.example.org:3478":                  "expected a user and a password",
		"turns:turn.example.org:3478":                 "expected a user and a password",
		"alice@turn.example.org":                      "expected a user and a password",
		"alice:secret@turn.example.org:port":          "expected a server as host:port",
		"turn.example.org@alice:secret":               "expected a server as host:port",
		"secret":                                      "expected a user and a password",
		"stun:turn.example.org:3478":                  "has no @ before a server",
		"alice:secret":                                "has no @ before a server",
		"alice:secret@turn.example.org?transport=sip": "with udp or tcp",
		"a:secret@a.example:3478 b:secret@b.example":  "may be two servers",
		"a:secret@a.example;b:secret@b.example":       "may be two servers",
		"a:secret@a.example\nb.example":               "expected a server as host:port",
		"a:secret@a:3478 b:secret@b":                  "may be two servers",
		"https://alice:secret@turn.example.org":       "expected turn:// or turns://",
		"turn://alice:%secret@turn.example.org":       "write %25",
	} {
		if _, err := TURN(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("TURN(%q): %v; want %q", text, err, want)
		}
	}
}

// Each server that does not work is named, with the reason, and left out from then on.
func TestUselessServers(t *testing.T) {
	t.Parallel()
	good := turnServer(t)
	wrong := good
	wrong.Credential = "guessed"
	for _, s := range []Server{good, {URLs: []string{"stun" + strings.TrimPrefix(strings.TrimSuffix(good.URLs[0], "?transport=udp"), "turn")}}} {
		if err := (&serverProbe{Server: s}).probe(t.Context(), zap.NewNop()); err != nil {
			t.Errorf("%v %v", s.URLs, err)
		}
	}
	nobody := fmt.Sprintf("127.0.0.1:%d", ringtest.FreePorts(t, 1))
	for _, tt := range []struct {
		Server
		want string
	}{
		{wrong, `rejects user "peer" with this password: `},
		{Server{URLs: []string{"turn:" + nobody + "?transport=udp"}, Username: "peer", Credential: secret}, "does not answer as a TURN server"},
		{Server{URLs: []string{"turn:no..name:3478?transport=udp"}, Username: "peer", Credential: secret}, "lookup no..name: no such host"},
		{Server{URLs: []string{"turn:" + nobody + "?transport=tcp"}, Username: "peer", Credential: secret}, "connection refused"},
	} {
		core, said := observer.New(zap.WarnLevel)
		told := make(chan struct{}, 1)
		log := zap.New(core, zap.Hooks(func(zapcore.Entry) error { told <- struct{}{}; return nil }))
		tr := newWire().peerWith(t, Config{ID: "a", Servers: []Server{tt.Server, good}, Logger: log})
		select {
		case <-told:
		case <-time.After(4 * soon):
			t.Fatalf("%v: nothing is said", tt.URLs)
		}
		if line := said.All()[0].Message; !strings.Contains(line, tt.URLs[0]+" ") || !strings.Contains(line, tt.want) {
			t.Errorf("%q does not have %q", line, tt.want)
		}
		if left, _ := tr.servers(); len(left) != 1 || left[0].Credential != good.Credential {
			t.Errorf("%v is still asked: %v", tt.URLs, left)
		}
		tr.Close()
	}
}

// TestOddPasswords checks that a password may have the characters that also separate servers and their parts.
func TestOddPasswords(t *testing.T) {
	for _, login := range []string{"me:p@ss w:rd", "me:a@b;c:d", "me:x@ ;:", "me:@1.2 a:", "me://x:y", "TURN:secret"} {
		user, password, _ := strings.Cut(login, ":")
		s, err := TURN(login + "@turn.example.org")
		if err != nil || s.Username != user || s.Credential != password {
			t.Errorf("%q: got the user %q and the password %q, %v", login, s.Username, s.Credential, err)
		}
	}
}
