package main

import (
	"fmt"
	"net"
	"os/exec"
	"syscall"
	"testing"

	"github.com/pion/logging"
	"github.com/pion/turn/v2"
	"github.com/ringrun/ringrun/ring/slow"
)

// serveTURN carries packets on this host for who knows the password.
func (p *place) serveTURN(user, password string) {
	p.t.Helper()
	var s *turn.Server
	err := p.host.Do(func() error {
		socket, err := net.ListenPacket("udp4", p.host.Addr.String()+":3478")
		if err != nil {
			return err
		}
		s, err = turn.NewServer(turn.ServerConfig{
			Realm:         "lab",
			LoggerFactory: &logging.DefaultLoggerFactory{}, // says nothing
			AuthHandler: func(name, realm string, _ net.Addr) ([]byte, bool) {
				return turn.GenerateAuthKey(name, realm, password), name == user
			},
			PacketConnConfigs: []turn.PacketConnConfig{{PacketConn: socket, RelayAddressGenerator: host{p}}},
		})
		return err
	})
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { s.Close() })
}

// A host is where a TURN server opens its sockets.
type host struct{ *place }

func (h host) Validate() error { return nil }

func (h host) AllocatePacketConn(network string, port int) (c net.PacketConn, at net.Addr, err error) {
	err = h.place.host.Do(func() error {
		c, err = net.ListenPacket(network, fmt.Sprintf("%s:%d", h.place.host.Addr, port))
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	return c, c.LocalAddr(), nil
}

func (h host) AllocateConn(string, int) (net.Conn, net.Addr, error) {
	return nil, nil, fmt.Errorf("no TCP here")
}

// serveCoturn is serveTURN with the server that most have.
func (p *place) serveCoturn(user, password string) {
	p.t.Helper()
	program, err := exec.LookPath("turnserver")
	if err != nil {
		p.t.Skip(err)
	}
	at := p.host.Addr.String()
	args := p.host.Command(program, "-n", "--listening-ip", at, "--relay-ip", at, "--lt-cred-mech", "--user", user+":"+password, "--realm", "lab",
		"--no-cli", "--no-tls", "--no-dtls", "--log-file", "stdout", "--pidfile", p.dir+"/turn.pid", "--userdb", p.dir+"/turn.db")
	cmd := exec.Command(args[0], args[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p.start(cmd).until(1, `Relay ports initialization done`)
}

// Two peers that find no way of their own to each other train through a TURN server. Another
// one that does not serve them is named, and costs nothing else.
func TestTURN(t *testing.T) {
	parallel(t)
	for _, tt := range []struct {
		name  string
		serve func(p *place, user, password string)
		by    string
	}{{"pion", (*place).serveTURN, ""}, {"coturn", (*place).serveCoturn, "?transport=tcp"}} {
		t.Run(tt.name, func(t *testing.T) {
			i := newInternet(t)
			carrier, server := i.at("public", slow.Line{}), i.at("public", slow.Line{})
			tt.serve(carrier, "alice", "se:cr@t")
			run := server.train("-network", "eth0", "-n", "1")
			run.until(1, `step 1$`)
			ticket, at := server.ticket(), carrier.host.Addr.String()
			servers := fmt.Sprintf("alice:guessed@%s, turn:alice:se:cr@t@%[1]s%s", at, tt.by)
			first := i.at("symmetric", slow.Line{}).train("-join", ticket, "-turn", servers)
			second := i.at("symmetric", slow.Line{}).train("-join", ticket) // one that knows the server is enough
			first.until(1, `turn:`+at+`\S* rejects user .*alice`)
			first.until(1, `by": "rtc"`)
			second.until(1, `by": "rtc"`)
			server.ringrun("status").ends(0, `by WebRTC: .*TURN server `+at)
			over(run, first, second)
		})
	}
}
