package serving

import (
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"
	gonum "gonum.org/v1/gonum/blas"

	"github.com/ringrun/ringrun/elastic/serve"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

const (
	features = 784
	classes  = 10
)

// A perceptron has two hidden layers with random weights, and computes as cmd/mnist does.
type perceptron struct {
	widths           [4]int
	weights, outputs [3][]float32
}

func newPerceptron(hidden int) *perceptron {
	p := &perceptron{widths: [4]int{features, hidden, hidden, classes}}
	for i := range p.weights {
		p.weights[i] = make([]float32, p.widths[i]*p.widths[i+1])
		for j := range p.weights[i] {
			p.weights[i][j] = (rand.Float32() - 0.5) / 10
		}
	}
	return p
}

func (p *perceptron) forward(x []float32) []float32 {
	rows := len(x) / features
	for i, w := range p.weights {
		if i > 0 {
			for j := range x {
				x[j] = max(x[j], 0)
			}
		}

		in, out := p.widths[i], p.widths[i+1]
		p.outputs[i] = slices.Grow(p.outputs[i][:0], rows*out)[:rows*out]
		blas.Implementation{}.Sgemm(gonum.NoTrans, gonum.NoTrans, rows, out, in, 1, x, in, w, out, 0, p.outputs[i], out)
		x = p.outputs[i]
	}
	return x
}

// serverVariable makes the test executable a server. Its value is the hidden width, MaxBatch, and Target in nanoseconds.
const serverVariable = "SERVING_BENCHMARK"

func TestMain(m *testing.M) {
	if options := os.Getenv(serverVariable); options == "" {
		m.Run()
	} else if err := runServer(options); err != nil {
		log.Fatal(err)
	}
}

// runServer prints the addresses of a serve.Server and of a bare handler, and serves until standard input ends.
// The two share one perceptron, so that they run on the same memory, and must not be used at the same time.
func runServer(options string) error {
	var hidden int
	config := serve.Config{Name: "m", Path: "doc.go", Logger: zap.NewNop()} // Load ignores the file
	if _, err := fmt.Sscan(options, &hidden, &config.MaxBatch, &config.Target); err != nil {
		return err
	}

	p := newPerceptron(hidden)
	config.Load = func([]byte) (serve.Model, error) {
		return serve.Model{
			Inputs:  []serve.Tensor{{Name: "x", Shape: []int{features}}},
			Outputs: []serve.Tensor{{Name: "y", Shape: []int{classes}}},
			Forward: func(_ int, inputs, outputs [][]float32) error {
				copy(outputs[0], p.forward(inputs[0]))
				return nil
			},
		}, nil
	}
	s, err := serve.New(config)
	if err != nil {
		return err
	}

	full, err := serve.Listen("0")
	if err != nil {
		return err
	}
	bare, err := serve.Listen("0")
	if err != nil {
		return err
	}
	go s.Serve(context.Background(), full)
	go http.Serve(bare, bareHandler(p))

	fmt.Println(full.Addr(), bare.Addr())
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// bareHandler is HTTP and the forward pass alone: it discards the body, computes a fixed image, and sends fixed bytes.
func bareHandler(p *perceptron) http.HandlerFunc {
	x := images(1)
	response := make([]byte, 200)
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		p.forward(x)
		w.Write(response)
	}
}

// A setup is the size of the model, the latency target, and the duration of one measurement.
type setup struct {
	hidden        int
	target, round time.Duration
}

// startServer starts a process with runServer, and returns its addresses.
func (s setup) startServer(t testing.TB, maxBatch int) (address, bareAddress string) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%d %d %d", serverVariable, s.hidden, maxBatch, s.target))
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)

	must(t, cmd.Start())
	t.Cleanup(func() {
		stdin.Close()
		must(t, cmd.Wait())
	})

	_, err = fmt.Fscan(stdout, &address, &bareAddress)
	must(t, err)
	return address, bareAddress
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
