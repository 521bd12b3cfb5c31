package serve

import (
	"net/http"
	"runtime/debug"
)

// An object is the JSON body of a response.
type object map[string]any

func (s *Server) newRoutes() *http.ServeMux {
	mux := http.NewServeMux()

	// The mux's own responses to a wrong path or method are not the JSON that the protocol requires.
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeError(w, r, errorf(http.StatusNotFound, "there is no route %.100q; the model is at /v2/models/%s", r.URL.Path, s.config.Name))
	})
	route := func(method, path string, handler http.HandlerFunc) {
		mux.HandleFunc(method+" "+path, handler)
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Allow", method)
			writeError(w, r, errorf(http.StatusMethodNotAllowed, "this route requires the method %s", method))
		})
	}

	route("GET", "/v2", serverMetadata)
	route("GET", "/v2/{$}", serverMetadata)
	route("GET", "/v2/health/live", serverLive)
	route("GET", "/v2/health/ready", s.serverReady)
	for _, model := range []string{"/v2/models/{name}", "/v2/models/{name}/versions/{version}"} {
		route("GET", model, s.modelMetadata)
		route("GET", model+"/ready", s.modelReady)
		route("POST", model+"/infer", s.infer)
	}
	route("GET", "/metrics", s.metrics.handler.ServeHTTP)
	return mux
}

func serverMetadata(w http.ResponseWriter, _ *http.Request) {
	version := "unknown"
	if build, ok := debug.ReadBuildInfo(); ok && build.Main.Version != "" {
		version = build.Main.Version
	}
	writeJSON(w, http.StatusOK, object{"name": "ringrun", "version": version, "extensions": []string{"binary_tensor_data"}})
}

func serverLive(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, object{"live": true})
}

func (s *Server) serverReady(w http.ResponseWriter, _ *http.Request) {
	s.writeReadiness(w, object{"live": true})
}

func (s *Server) modelReady(w http.ResponseWriter, r *http.Request) {
	if _, err := s.requestedVersion(r); err != nil {
		writeError(w, r, err)
		return
	}
	s.writeReadiness(w, object{"name": s.config.Name})
}

// writeReadiness adds the readiness to body and sends it. An overloaded server stays ready, because taking it out of
// rotation would overload the other replicas.
func (s *Server) writeReadiness(w http.ResponseWriter, body object) {
	status := http.StatusOK
	if s.draining.Load() {
		status = http.StatusServiceUnavailable
		body["error"] = "the server is shutting down"
	}

	body["ready"] = status == http.StatusOK
	writeJSON(w, status, body)
}

func (s *Server) modelMetadata(w http.ResponseWriter, r *http.Request) {
	v, err := s.requestedVersion(r)
	if err != nil {
		writeError(w, r, err)
		return
	}

	metadata := object{
		"name":     s.config.Name,
		"versions": []string{v.id},
		"platform": "ringrun_go",
		"inputs":   v.signature.Inputs,
		"outputs":  v.signature.Outputs,
	}
	if v.preprocessing != nil {
		metadata["preprocessing_applied"] = v.preprocesses
	}
	if v.preprocessing != nil && v.publishes {
		metadata["preprocessing"] = v.preprocessing
	}
	writeJSON(w, http.StatusOK, metadata)
}

// requestedVersion returns the current version, unless the URL names another model or version.
func (s *Server) requestedVersion(r *http.Request) (*version, error) {
	if name := r.PathValue("name"); name != s.config.Name {
		return nil, errorf(http.StatusNotFound, "there is no model %.40q; this server has the model %q", name, s.config.Name)
	}

	v := s.current.Load()
	if id := r.PathValue("version"); id != "" && id != v.id {
		return nil, errorf(http.StatusNotFound, "version %.40q is not loaded; the current version is %q", id, v.id)
	}
	return v, nil
}
