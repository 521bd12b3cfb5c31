package doctor

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

// An echo is the server that answers other hosts' probes, over TCP and UDP on one port. A Servant opens
// it. Package reach serves TCP.
//
//	dialer                                 echo
//	  | token, number, padding -------------> |   one datagram
//	  | <-------------- token, number, length |
type echo struct {
	*reach.Listener
	token     Token
	udp       *net.UDPConn
	receiving sync.WaitGroup
}

// A Token is the secret shared by the hosts of one "ringrun doctor" run.
type Token [16]byte

// MarshalText encodes the token in hexadecimal.
func (t Token) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, t[:]), nil }

// UnmarshalText decodes a hexadecimal token.
func (t *Token) UnmarshalText(b []byte) error {
	if len(b) != 2*len(t) {
		return fmt.Errorf("doctor: a token cannot be %d characters long", len(b))
	}
	_, err := hex.Decode(t[:], b)
	return err
}

func newToken() (t Token) {
	rand.Read(t[:]) // never fails: see its documentation
	return t
}

// listenEcho listens at a port that is free for TCP and UDP.
func listenEcho(host string, port int, token Token, name string) (*echo, error) {
	var err error
	for range 10 {
		var l *reach.Listener
		if l, err = reach.Listen(host, port, reach.Token(token), name, reach.Serve); err != nil {
			return nil, err
		}
		var u *net.UDPConn
		if u, err = net.ListenUDP("udp", &net.UDPAddr{IP: l.Addr().IP, Port: l.Addr().Port}); err == nil {
			e := &echo{Listener: l, token: token, udp: u}
			_ = u.SetReadBuffer(1 << 20) // best effort
			e.receiving.Go(e.receive)
			return e, nil
		}
		defer l.Close() // keep the port taken, so that the next try gets another
		if port != 0 {
			break
		}
	}
	return nil, err
}

// Close closes all connections and waits for their handlers.
func (e *echo) Close() {
	e.Listener.Close()
	e.udp.Close()
	e.receiving.Wait()
}

// receive answers datagrams with their length.
func (e *echo) receive() {
	buf := make([]byte, 64<<10)
	for {
		n, from, err := e.udp.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		head := len(e.token) + 4
		if err != nil || n < head || subtle.ConstantTimeCompare(buf[:len(e.token)], e.token[:]) != 1 {
			continue
		}
		answer := binary.BigEndian.AppendUint32(buf[:head:head], uint32(n))
		_, _ = e.udp.WriteToUDPAddrPort(answer, from) // if it is lost, the dialer retries
	}
}
