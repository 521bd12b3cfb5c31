package rtc

import (
	"context"
	"crypto/ecdh"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/pion/ice/v2"
	"github.com/pion/logging"
	"github.com/pion/webrtc/v3"
	"go.uber.org/zap"
)

// The wrapper around pion, the WebRTC library: its settings, the creation of offers and answers, and
// an adapter for its logs. ICE finds a pair of addresses, DTLS encrypts, SCTP carries the data.

// A conn is a pion PeerConnection with one data channel. Dial and Accept open it, and a link uses it.
type conn struct {
	pc          *webrtc.PeerConnection
	data        *webrtc.DataChannel
	gather      time.Duration    // how long to wait for addresses from STUN and TURN servers
	slowServers func()           // called when the servers take longer than gather
	key         *ecdh.PrivateKey // see seal
	opened      chan channel     // capacity 1
	failed      chan struct{}    // closed when ICE has found no route or lost it, or DTLS has failed
}

// newAPI returns a pion API with the settings for ring links.
func newAPI(cfg Config) (*webrtc.API, error) {
	n, err := newSockets(cfg.Local)
	if err != nil {
		return nil, fmt.Errorf("rtc: network: %w", err)
	}
	var s webrtc.SettingEngine
	s.SetNet(n)
	s.LoggerFactory = logs{cfg.Logger}
	s.DetachDataChannels()
	s.SetIncludeLoopbackCandidate(cfg.Loopback || n.own != nil)
	s.SetICEMulticastDNSMode(ice.MulticastDNSModeDisabled)
	s.SetNetworkTypes([]webrtc.NetworkType{webrtc.NetworkTypeUDP4, webrtc.NetworkTypeUDP6})
	s.DisableActiveTCP(true)
	// How long to wait for a better pair of addresses; by default it is up to 2 s.
	s.SetSrflxAcceptanceMinWait(100 * time.Millisecond)
	s.SetPrflxAcceptanceMinWait(200 * time.Millisecond)
	s.SetRelayAcceptanceMinWait(500 * time.Millisecond)
	// The first flight gets lost if the other side is not ready; the default
	// then loses a second. ICE has seen that the address is real already.
	s.SetDTLSRetransmissionInterval(100 * time.Millisecond)
	s.SetDTLSInsecureSkipHelloVerify(true)
	// See window.go.
	s.SetSCTPMaxReceiveBufferSize(2 * creditBytes)
	// DTLS authenticates every packet, so SCTP needs no checksum.
	s.EnableSCTPZeroChecksum(true)
	return webrtc.NewAPI(webrtc.WithSettingEngine(s)), nil
}

// channel is the part of a detached data channel that a link uses. Text messages are control
// messages; binary ones carry frames.
type channel interface {
	ReadDataChannel(p []byte) (n int, text bool, err error)
	WriteDataChannel(p []byte, text bool) (int, error)
}

func (t *Transport) newConn() (*conn, error) {
	policy := webrtc.ICETransportPolicyAll
	if t.cfg.RelayOnly {
		policy = webrtc.ICETransportPolicyRelay
	}
	api, err := newAPI(t.cfg)
	if err != nil {
		return nil, err
	}
	servers, gather := t.servers()
	// pion generates a certificate for each connection, and newKey a key.
	pc, err := api.NewPeerConnection(webrtc.Configuration{ICEServers: servers, ICETransportPolicy: policy})
	if err != nil {
		return nil, fmt.Errorf("rtc: new connection: %w", err)
	}
	// The channel is pre-negotiated, which saves a round trip.
	data, err := pc.CreateDataChannel("ring", &webrtc.DataChannelInit{Negotiated: new(true), Ordered: new(true), ID: new(uint16(0))})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("rtc: new data channel: %w", err), pc.GracefulClose())
	}
	c := &conn{
		pc:          pc,
		data:        data,
		gather:      gather,
		slowServers: t.recheckServers,
		key:         newKey(),
		opened:      make(chan channel, 1),
		failed:      make(chan struct{}),
	}
	c.listen()
	return c, nil
}

// path describes the pair of addresses that the connection uses.
func (c *conn) path() string {
	pair, err := c.pc.SCTP().Transport().ICETransport().GetSelectedCandidatePair()
	if err != nil || pair == nil {
		return "unknown addresses"
	}
	name := func(a *webrtc.ICECandidate) string {
		s := net.JoinHostPort(a.Address, fmt.Sprint(a.Port))
		if a.Typ == webrtc.ICECandidateTypeRelay {
			return "TURN server " + s
		}
		return s
	}
	return name(pair.Local) + " to " + name(pair.Remote)
}

// listen sets the callbacks. None of them blocks.
func (c *conn) listen() {
	c.data.OnOpen(func() {
		if ch, err := c.data.Detach(); err == nil {
			c.opened <- ch
		}
	})
	fail := sync.OnceFunc(func() { close(c.failed) })
	c.pc.OnConnectionStateChange(func(s webrtc.PeerConnectionState) {
		if s == webrtc.PeerConnectionStateFailed {
			fail()
		}
	})
}

// offer returns the description with which the other side can answer.
func (c *conn) offer(ctx context.Context) (string, error) {
	d, err := c.pc.CreateOffer(nil)
	if err != nil {
		return "", fmt.Errorf("rtc: offer: %w", err)
	}
	return c.describe(ctx, d)
}

// answer takes the other side's offer and returns the description for it.
func (c *conn) answer(ctx context.Context, offer description) (string, error) {
	if err := c.pc.SetRemoteDescription(offer.SessionDescription); err != nil {
		return "", fmt.Errorf("rtc: offer received: %w", err)
	}
	d, err := c.pc.CreateAnswer(nil)
	if err != nil {
		return "", fmt.Errorf("rtc: answer: %w", err)
	}
	return c.describe(ctx, d)
}

// describe sets d as the local description and returns it with our candidate addresses. Local
// addresses are known at once; c.gather bounds the wait for those from servers.
func (c *conn) describe(ctx context.Context, d webrtc.SessionDescription) (string, error) {
	found := make(chan struct{}) // closed at the first address
	first := sync.OnceFunc(func() { close(found) })
	c.pc.OnICECandidate(func(address *webrtc.ICECandidate) {
		if address != nil {
			first()
		}
	})
	gathered := webrtc.GatheringCompletePromise(c.pc)
	if err := c.pc.SetLocalDescription(d); err != nil {
		return "", fmt.Errorf("rtc: %s: %w", d.Type, err)
	}
	patience := time.NewTimer(c.gather)
	defer patience.Stop()
	enough := (<-chan struct{})(nil)
	for waiting := true; waiting; {
		select {
		case <-patience.C:
			enough = found
			c.slowServers()
		case <-enough:
			waiting = false
		case <-gathered:
			waiting = false
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
	sdp := c.pc.LocalDescription().SDP
	if !strings.Contains(sdp, "a=candidate:") {
		return "", errors.New("rtc: this host has no address to offer (Config.Loopback offers 127.0.0.1)")
	}
	return sdp, nil
}

// certificate returns the SHA-256 of the certificate that the other side presented, if any.
func (c *conn) certificate() (sum [32]byte, shown bool) {
	der := c.pc.SCTP().Transport().GetRemoteCertificate()
	return sha256.Sum256(der), len(der) > 0
}

// roundTrip returns how long ICE's checks took on the pair of addresses in use.
func (c *conn) roundTrip() time.Duration {
	for _, s := range c.pc.GetStats() {
		if p, ok := s.(webrtc.ICECandidatePairStats); ok && p.Nominated && p.CurrentRoundTripTime > 0 {
			return time.Duration(p.CurrentRoundTripTime * float64(time.Second))
		}
	}
	return 0
}

// failure returns why the connection failed, given the fingerprint that the
// other side announced.
func (c *conn) failure(announced [32]byte) error {
	if sum, shown := c.certificate(); shown && sum != announced {
		return fmt.Errorf("%w: SHA-256 %x, announced %x", errCertificate, sum[:8], announced[:8])
	}
	return fmt.Errorf("rtc: connection failed (ICE %s, DTLS %s)", c.pc.ICEConnectionState(), c.pc.SCTP().Transport().State())
}

// errCertificate reports that the DTLS certificate does not match the signalled fingerprint.
var errCertificate = errors.New("rtc: not the certificate that was announced")

// close ends the connection and waits for pion's goroutines.
func (c *conn) close() (err error) {
	// If ICE connects during the call, ICETransport.stop of pion v3.3.6 can read its mux without a lock
	// and panic on nil. The sockets are closed by then, so it is safe to recover.
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("rtc: close: %v", p)
		}
	}()
	return c.pc.GracefulClose()
}

// logs forwards pion's logs to zap, all at debug level: pion warns of many events that
// are normal when connections open and close.
type logs struct{ *zap.Logger }

func (l logs) NewLogger(scope string) logging.LeveledLogger {
	return logger{l.Named("pion." + scope).Sugar()}
}

type logger struct{ to *zap.SugaredLogger }

// pion's trace and debug messages concern single packets, and are dropped.

func (l logger) Trace(string)          {}
func (l logger) Tracef(string, ...any) {}
func (l logger) Debug(string)          {}
func (l logger) Debugf(string, ...any) {}

func (l logger) Info(msg string)                   { l.to.Debug(msg) }
func (l logger) Infof(format string, args ...any)  { l.to.Debugf(format, args...) }
func (l logger) Warn(msg string)                   { l.to.Debug(msg) }
func (l logger) Warnf(format string, args ...any)  { l.to.Debugf(format, args...) }
func (l logger) Error(msg string)                  { l.to.Debug(msg) }
func (l logger) Errorf(format string, args ...any) { l.to.Debugf(format, args...) }
