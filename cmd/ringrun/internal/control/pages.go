package control

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strconv"
	"sync"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/web"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// The commands that display what the peers of a run serve over HTTP: ui runs the dashboard of package
// web, logs prints the workers' output, and stacks prints one peer's goroutines.

// UICommand returns "ringrun ui".
func UICommand() *cli.Command {
	token := new(elastic.Config).Settings().Only("ui-token")[0]
	token.Flag, token.Env, token.Topic = "token ui-token", "", ""
	return &cli.Command{
		Name: "ui", Usage: "show a run in the browser", ArgsUsage: "[ADDR]",
		Flags: runs.AskFlags(settings.Table{{At: new(string), Flag: "listen", Read: hosts.ParseListen,
			Help: "serve the page at this `ADDR`: host:port, or a port for this host only (default: port " + uiPort + ", or a free one)"}, token}),
		Action: runs.Asking(func(ctx context.Context, c *cli.Command, a *runs.Client) error {
			ctx, _ = proc.Signals(ctx)
			return servePage(ctx, a, c.String("listen"), c.String("token"), console.NewPrinter(os.Stdout, os.Stderr))
		}),
	}
}

// uiPort spells RING on a telephone.
const uiPort = "7464"

// servePage serves the dashboard until ctx ends. when is the value of -token.
func servePage(ctx context.Context, a *runs.Client, listen, when string, out *console.Printer) error {
	err := a.Meet(ctx, func() { out.Note("the run has just begun: waiting until its first worker listens") })
	if err != nil { // a wrong secret or address fails here
		return err
	}
	l, err := listenForPage(listen)
	if err != nil {
		return err
	}
	cfg := web.Config{Client: a.HTTP, Seeds: a.Known}
	at := url.URL{Scheme: "http", Host: l.Addr().String(), Path: "/"}
	if needs, warning := web.NeedsToken(when, l.Addr()); needs {
		cfg.Token = runs.RandomHex(16)
		at.RawQuery = "token=" + cfg.Token
	} else if warning != "" {
		out.Note("%s", warning)
	}
	if tcp := l.Addr().(*net.TCPAddr); tcp.IP.IsUnspecified() {
		name, _ := os.Hostname()
		at.Host = net.JoinHostPort(name, strconv.Itoa(tcp.Port))
	}
	s := web.New(cfg)
	defer s.Close()
	defer context.AfterFunc(ctx, s.Close)()
	out.Note("see %s", at.String())
	if err := s.Serve(l); err != nil {
		return err
	}
	if sig, ok := context.Cause(ctx).(proc.Interrupted); ok && syscall.Signal(sig) != syscall.SIGINT {
		return console.ExitStatus(128 + int(sig))
	}
	return nil
}

func listenForPage(listen string) (net.Listener, error) {
	if listen != "" {
		l, err := net.Listen("tcp", listen)
		if errors.Is(err, syscall.EADDRINUSE) {
			err = fmt.Errorf("-listen %s: another program listens there, perhaps another ringrun ui: choose another port", listen)
		}
		return l, err
	}
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", uiPort))
	if err != nil {
		l, err = net.Listen("tcp", "127.0.0.1:0")
	}
	return l, err
}

// LogsCommand returns "ringrun logs".
func LogsCommand() *cli.Command {
	return &cli.Command{
		Name: "logs", Usage: "print the output of the workers, in a run started with -output or -detach", ArgsUsage: "[ADDR]",
		Flags: runs.AskFlags(settings.Table{{At: new(bool), Flag: "f", Help: "follow the output until Ctrl-C or the end of the run"}}),
		Action: runs.Asking(func(ctx context.Context, c *cli.Command, a *runs.Client) error {
			ctx, _ = proc.Signals(ctx)
			return showLogs(ctx, a, console.NewPrinter(os.Stdout, os.Stderr), c.Bool("f"))
		}),
	}
}

// showLogs requests the output of all peers concurrently. It prints it peer by peer, or with follow,
// interleaved as it arrives.
func showLogs(ctx context.Context, a *runs.Client, out *console.Printer, follow bool) error {
	answers, err := a.All(ctx)
	if err != nil {
		return err
	}
	path := "/output"
	if follow {
		path += "?follow=1"
	}
	kept := make([]bytes.Buffer, len(answers))
	var reading sync.WaitGroup
	for i, an := range answers {
		if an.Err != nil {
			continue
		}
		reading.Go(func() {
			if !follow {
				ctx, cancel := context.WithTimeoutCause(ctx, runs.AskLimit, runs.ErrMute)
				defer cancel()
				answers[i].Err = a.Get(ctx, an.Peer.Addr, path, &kept[i])
				return
			}
			r, w := io.Pipe()
			go func() { w.CloseWithError(a.Get(ctx, an.Peer.Addr, path, w)) }()
			console.EachLine(r, func(line []byte) { out.Line(i, false, line) })
			_, answers[i].Err = r.Read(nil)
		})
	}
	reading.Wait()
	for i := range kept {
		console.EachLine(&kept[i], func(line []byte) { out.Line(i, false, line) })
	}
	if ctx.Err() != nil {
		return nil
	}
	for i, an := range answers {
		if an.Err == io.EOF || follow && errors.Is(an.Err, io.ErrUnexpectedEOF) { // the peer has ended
			answers[i].Err = nil
		}
	}
	return runs.Together(answers)
}

// StacksCommand returns "ringrun stacks".
func StacksCommand() *cli.Command {
	return &cli.Command{
		Name: "stacks", Usage: "print the stack traces of a peer's goroutines and Python threads", ArgsUsage: "PEER [ADDR]",
		Flags: runs.AskFlags(nil),
		Action: func(ctx context.Context, c *cli.Command) error {
			if c.Args().Len() < 1 {
				return console.Usagef("stacks: no PEER given; ringrun status lists the peers")
			}
			a, err := runs.NewClient(ctx, c, c.Args().Get(1))
			if err != nil {
				return err
			}
			p, err := a.Find(ctx, c.Args().First())
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeoutCause(ctx, 2*runs.AskTimeout, runs.ErrMute) // the peer asks its script in turn
			defer cancel()
			return a.Get(ctx, p.Addr, "/stacks", os.Stdout)
		},
	}
}
