package main

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// These are the fields that our manifest has of the objects that Kubernetes
// documents for v1 and batch/v1, with their types there. Those without omitempty
// are required.
type (
	kubeObject struct {
		APIVersion string       `json:"apiVersion"`
		Kind       string       `json:"kind"`
		Metadata   kubeMetadata `json:"metadata"`
	}
	kubeMetadata struct {
		Name      string            `json:"name"`
		Namespace string            `json:"namespace,omitempty"`
		Labels    map[string]string `json:"labels,omitempty"`
	}
	kubeSecret struct {
		kubeObject
		Type       string            `json:"type,omitempty"`
		Immutable  *bool             `json:"immutable,omitempty"`
		StringData map[string]string `json:"stringData,omitempty"`
	}
	kubeService struct {
		kubeObject
		Spec struct {
			ClusterIP                string            `json:"clusterIP,omitempty"`
			PublishNotReadyAddresses bool              `json:"publishNotReadyAddresses,omitempty"`
			Selector                 map[string]string `json:"selector,omitempty"`
			Ports                    []struct {
				Name     string `json:"name,omitempty"`
				Port     int32  `json:"port"`
				Protocol string `json:"protocol,omitempty"`
			} `json:"ports,omitempty"`
		} `json:"spec"`
	}
	kubeJob struct {
		kubeObject
		Spec struct {
			CompletionMode string `json:"completionMode,omitempty"`
			Completions    int32  `json:"completions,omitempty"`
			Parallelism    int32  `json:"parallelism,omitempty"`
			BackoffLimit   *int32 `json:"backoffLimit,omitempty"`
			SuccessPolicy  struct {
				Rules []struct {
					SucceededCount int32 `json:"succeededCount,omitempty"`
				} `json:"rules"`
			} `json:"successPolicy,omitzero"`
			PodFailurePolicy struct {
				Rules []struct {
					Action          string `json:"action"`
					OnPodConditions []struct {
						Type   string `json:"type"`
						Status string `json:"status"`
					} `json:"onPodConditions,omitempty"`
				} `json:"rules"`
			} `json:"podFailurePolicy,omitzero"`
			TTLSecondsAfterFinished *int32 `json:"ttlSecondsAfterFinished,omitempty"`
			Template                struct {
				Metadata struct {
					Labels map[string]string `json:"labels,omitempty"`
				} `json:"metadata"`
				Spec kubePod `json:"spec"`
			} `json:"template"`
		} `json:"spec"`
	}
	kubePod struct {
		Subdomain                     string       `json:"subdomain,omitempty"`
		RestartPolicy                 string       `json:"restartPolicy,omitempty"`
		TerminationGracePeriodSeconds *int64       `json:"terminationGracePeriodSeconds,omitempty"`
		AutomountServiceAccountToken  *bool        `json:"automountServiceAccountToken,omitempty"`
		EnableServiceLinks            *bool        `json:"enableServiceLinks,omitempty"`
		SecurityContext               kubeSecurity `json:"securityContext,omitzero"`
		Affinity                      struct {
			PodAntiAffinity struct {
				Preferred []struct {
					Weight          int32 `json:"weight"`
					PodAffinityTerm struct {
						TopologyKey   string `json:"topologyKey"`
						LabelSelector struct {
							MatchLabels map[string]string `json:"matchLabels,omitempty"`
						} `json:"labelSelector,omitzero"`
					} `json:"podAffinityTerm"`
				} `json:"preferredDuringSchedulingIgnoredDuringExecution,omitempty"`
			} `json:"podAntiAffinity,omitzero"`
		} `json:"affinity,omitzero"`
		Containers []kubeContainer `json:"containers"`
		Volumes    []struct {
			Name                  string `json:"name"`
			PersistentVolumeClaim struct {
				ClaimName string `json:"claimName"`
			} `json:"persistentVolumeClaim,omitzero"`
		} `json:"volumes,omitempty"`
	}
	kubeSecurity struct { // of a pod, or of a container
		RunAsNonRoot             *bool  `json:"runAsNonRoot,omitempty"`
		RunAsUser                *int64 `json:"runAsUser,omitempty"`
		RunAsGroup               *int64 `json:"runAsGroup,omitempty"`
		FSGroup                  *int64 `json:"fsGroup,omitempty"`                  // pod
		AllowPrivilegeEscalation *bool  `json:"allowPrivilegeEscalation,omitempty"` // container
		Capabilities             struct {
			Drop []string `json:"drop,omitempty"`
		} `json:"capabilities,omitzero"` // container
		SeccompProfile struct {
			Type string `json:"type"`
		} `json:"seccompProfile,omitzero"`
	}
	kubeContainer struct {
		Name    string    `json:"name"`
		Image   string    `json:"image,omitempty"`
		Command []string  `json:"command,omitempty"`
		Env     []kubeEnv `json:"env,omitempty"`
		Ports   []struct {
			Name          string `json:"name,omitempty"`
			ContainerPort int32  `json:"containerPort"`
			Protocol      string `json:"protocol,omitempty"`
		} `json:"ports,omitempty"`
		Resources struct {
			Requests map[string]string `json:"requests,omitempty"`
			Limits   map[string]string `json:"limits,omitempty"`
		} `json:"resources,omitzero"`
		ReadinessProbe struct {
			TCPSocket struct {
				Port string `json:"port"` // or a number
			} `json:"tcpSocket,omitzero"`
			PeriodSeconds int32 `json:"periodSeconds,omitempty"`
		} `json:"readinessProbe,omitzero"`
		SecurityContext kubeSecurity `json:"securityContext,omitzero"`
		VolumeMounts    []struct {
			Name      string `json:"name"`
			MountPath string `json:"mountPath"`
		} `json:"volumeMounts,omitempty"`
	}
	kubeEnv struct {
		Name      string `json:"name"`
		Value     string `json:"value,omitempty"`
		ValueFrom struct {
			FieldRef struct {
				FieldPath string `json:"fieldPath"`
			} `json:"fieldRef,omitzero"`
			SecretKeyRef struct {
				Name string `json:"name,omitempty"`
				Key  string `json:"key"`
			} `json:"secretKeyRef,omitzero"`
		} `json:"valueFrom,omitzero"`
	}
)

// decode reads the manifest as an API server does that refuses unknown fields.
func decode(t *testing.T, text string) (secret kubeSecret, service kubeService, job kubeJob) {
	t.Helper()
	docs := strings.Split(text, "\n---\n")
	if len(docs) != 3 {
		t.Fatalf("%d documents, want 3:\n%s", len(docs), text)
	}
	for i, into := range []any{&secret, &service, &job} {
		var given any
		if err := yaml.Unmarshal([]byte(docs[i]), &given); err != nil {
			t.Fatalf("document %d: %v\n%s", i, err, docs[i])
		}
		want := sortedJSON(t, given)
		if err := json.Unmarshal([]byte(want), into); err != nil {
			t.Fatalf("document %d: %v\n%s", i, err, docs[i])
		}
		if got := sortedJSON(t, into); got != want {
			t.Fatalf("document %d has fields that do not exist, or lacks some:\n%s\nHere is what Kubernetes understands:\n%s", i, want, got)
		}
	}
	return secret, service, job
}

// sortedJSON returns the same text for all that has the same fields.
func sortedJSON(t *testing.T, v any) string {
	t.Helper()
	var fields any
	b, err := json.Marshal(v)
	if err == nil {
		err = json.Unmarshal(b, &fields)
	}
	if err == nil {
		b, err = json.Marshal(fields)
	}
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// What Kubernetes documents of names.
// They are compiled when a test needs them, and not at each start of this program as ringrun.
const (
	dnsLabel   pattern = `^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`
	labelKey   pattern = `^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$`
	labelValue pattern = `^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$`
	portName   pattern = `^[a-z0-9]([-a-z0-9]{0,13}[a-z0-9])?$` // with a letter, and no two dashes together
)

type pattern string

func (p pattern) MatchString(s string) bool { return regexp.MustCompile(string(p)).MatchString(s) }
