package serve

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// The defaults of the fields of [Config].
const (
	DefaultTarget       = 100 * time.Millisecond
	DefaultMaxBatch     = 256
	DefaultMaxBodyBytes = 8 << 20
	DefaultPollInterval = time.Second
	DefaultDrainDelay   = 2 * time.Second
)

// A Config configures a [Server]. Name, Path and Load are required. Other fields take their defaults if they are zero.
type Config struct {
	// Name is the model's name in URLs. It consists of letters, digits, '_', '-' and '.'.
	Name string

	// Path is the model file, in any format that Load decodes. A directory, or a name that ends in ".json", is opened
	// as a sharded safetensors model, and Load receives all its tensors as one safetensors file.
	Path string

	// Load builds a model from the contents of the file, which it may keep. It must not read Path itself.
	// It runs while the previous model is answering requests, so the two must not share memory that either writes.
	// If Load returns an error or panics, the file is refused.
	Load func(contents []byte) (Model, error)

	// Preprocess selects where the preprocessing that the file carries is applied: InServer or Elsewhere. With either, the
	// model's metadata publishes it, including its statistics of the training data. By default the server applies it
	// without publishing it, and refuses a model whose inputs may be scaled already; see the package comment.
	Preprocess PreprocessMode

	// Target is the latency that a request should not exceed, including its wait in the queue. An idle server accepts
	// a request even if computing it takes longer. The default is DefaultTarget.
	Target time.Duration

	// MaxBatch is the largest number of rows in a forward pass. A request with more rows takes several passes.
	// The default is DefaultMaxBatch.
	MaxBatch int

	// MaxBodyBytes limits the body of a request, before and after decompression, and also the binary size of its outputs.
	// A larger request gets the status 413. The default is DefaultMaxBodyBytes.
	MaxBodyBytes int64

	// CacheBytes is the size of a cache for requests whose inputs repeat exactly. Use it only with a deterministic
	// model. By default there is no cache.
	CacheBytes int64

	// PollInterval is the time between checks of the file, and also how long new contents must stay unchanged before
	// they are loaded. The default is DefaultPollInterval.
	PollInterval time.Duration

	// DrainDelay is how long Serve continues to accept requests after the readiness routes have begun to fail, so that
	// a load balancer can notice. A negative value means no delay. The default is DefaultDrainDelay.
	DrainDelay time.Duration

	// Logger receives the loaded versions, refused files and failures of the model. By default they are written to
	// standard error.
	Logger *zap.Logger
}

var validName = regexp.MustCompile(`^\w[\w.-]*$`)

func (c Config) validate() error {
	switch {
	case !validName.MatchString(c.Name):
		return fmt.Errorf(`serve: Config.Name is %q, expected a name for URLs such as "digits" or "my-model.v2"`, c.Name)
	case c.Path == "" || c.Load == nil:
		return errors.New("serve: Config.Path and Config.Load are required")
	case c.Preprocess < 0 || c.Preprocess > Elsewhere:
		return fmt.Errorf("serve: Config.Preprocess is %d, expected InServer or Elsewhere", c.Preprocess)
	case c.Target < 0 || c.MaxBatch < 0 || c.MaxBodyBytes < 0 || c.CacheBytes < 0 || c.PollInterval < 0:
		return errors.New("serve: Config.Target, MaxBatch, MaxBodyBytes, CacheBytes and PollInterval must not be negative")
	}
	return nil
}

func (c Config) withDefaults() Config {
	c.Target = cmp.Or(c.Target, DefaultTarget)
	c.MaxBatch = cmp.Or(c.MaxBatch, DefaultMaxBatch)
	c.MaxBodyBytes = cmp.Or(c.MaxBodyBytes, DefaultMaxBodyBytes)
	c.PollInterval = cmp.Or(c.PollInterval, DefaultPollInterval)
	c.DrainDelay = cmp.Or(c.DrainDelay, DefaultDrainDelay)
	c.Logger = cmp.Or(c.Logger, newLogger(os.Stderr))
	return c
}

// newLogger returns a logger that writes lines of text to w.
func newLogger(w io.Writer) *zap.Logger {
	encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
	return zap.New(zapcore.NewCore(encoder, zapcore.Lock(zapcore.AddSync(w)), zap.InfoLevel))
}
