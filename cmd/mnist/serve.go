package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/serve"
	"github.com/ringrun/ringrun/membership/input"
)

// servedName is the model's name in URLs.
const servedName = "digits"

// addServeFlags binds -serve and its options to s.
func (s *settings) addServeFlags(f *flag.FlagSet) {
	f.StringVar(&s.serveAddress, "serve", "", "answer HTTP prediction requests with the -load model at `ADDR`: a port on loopback, or HOST:PORT")
	f.Func("pixels", "the `RANGE` of pixels in tables and requests, from background to ink: 0-255, 0-1, 255-0 or 1-0; -save stores it (default: 0-255, or with -serve the range in the model)", func(format string) error {
		s.table.pixels = format // a table does not get the range of a model file
		return s.setPixels(format)
	})
	f.DurationVar(&s.server.Target, "target", serve.DefaultTarget, "with -serve: the latency target; a request that would take longer than this `TIME` gets the status 503")
	f.IntVar(&s.server.MaxBatch, "max-batch", serve.DefaultMaxBatch, "with -serve: compute at most `N` images in one forward pass")
	f.Func("cache", "with -serve: cache predictions in memory of this `SIZE`, such as 64MiB (default: no cache)", func(text string) error {
		size, err := input.Size(text)
		s.server.CacheBytes = int64(size)
		return err
	})
}

// checkServeFlags checks the options of -serve, and refuses flags that would have no effect.
func (s settings) checkServeFlags(f *flag.FlagSet) error {
	var given []string
	f.Visit(func(x *flag.Flag) { given = append(given, x.Name) })

	serving := slices.Contains(given, "serve")
	for _, name := range given {
		forServing := slices.Contains([]string{"serve", "target", "max-batch", "cache"}, name)
		switch {
		case forServing && !serving:
			return fmt.Errorf("-%s needs -serve", name)
		case serving && !forServing && name != "load" && name != "pixels":
			return fmt.Errorf("-%s cannot be combined with -serve, which takes only -load, -pixels, -target, -max-batch and -cache", name)
		}
	}

	switch {
	case serving && (s.serveAddress == "" || s.Load == ""):
		return errors.New("-serve needs an address and a model file: mnist -load m.safetensors -serve 8000")
	case s.pixels != "" && !serving && !s.Predict && s.data == "" && !isSafetensors(s.Save):
		return errors.New("-pixels needs -serve, -data, -predict, or -save with a name that ends in .safetensors")
	case s.server.Target <= 0:
		return fmt.Errorf("-target %v: the latency target must be positive", s.server.Target)
	case s.server.MaxBatch < 1:
		return fmt.Errorf("-max-batch %d: the batch size must be at least 1", s.server.MaxBatch)
	}
	return nil
}

// serve implements -serve: it answers requests until SIGTERM or SIGINT, and then drains.
func (s settings) serve(ctx context.Context, stdout, stderr io.Writer) error {
	server, err := s.newServer(stderr)
	if err != nil {
		return err
	}
	defer server.Close()

	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once

	listener, err := serve.Listen(s.serveAddress)
	if err != nil {
		return err
	}
	fmt.Fprintf(stdout, "serving http://%s/v2/models/%s\n", listener.Addr(), servedName)
	return server.Serve(ctx, listener)
}

func (s settings) newServer(stderr io.Writer) (*serve.Server, error) {
	config := s.server
	config.Name = servedName
	config.Path = s.Load
	config.Preprocess = serve.Elsewhere // unless Load sets Model.Preprocessing
	config.Load = func(contents []byte) (serve.Model, error) {
		f, err := safetensors.New(bytes.NewReader(contents), int64(len(contents)), s.Load)
		if err != nil {
			return serve.Model{}, err
		}
		n, err := readNetwork(f, stderr)
		if err != nil {
			return serve.Model{}, err
		}

		m := serve.Model{
			Inputs:  []serve.Tensor{{Name: "pixels", Shape: []int{imageBytes}}},
			Outputs: []serve.Tensor{{Name: "probabilities", Shape: []int{classes}}},
			Forward: func(_ int, inputs, outputs [][]float32) error {
				n.forward(inputs[0], outputs[0])
				return nil
			},
		}

		m.Preprocessing, err = s.servedPreprocessing(f.Metadata())
		if err == nil && m.Preprocessing == nil {
			m.Prepare = inDefaultRange
		}
		return m, err
	}
	return serve.New(config)
}
