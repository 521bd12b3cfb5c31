# Installs what the tests need, on Debian 12. All but Debian's packages go into one folder, which is kept between runs.

tools=$(realpath -m "${TEST_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/ringrun-ci}")

debian_python=/usr/bin/python3 # has the oldest supported torch
main_python=$(<.python-version) # the newest one for which onnxruntime has a build
newest_python=3.15
rivals_python=3.13 # torchft has no build for a later one

generator=allreduce/internal/simd/gen # a Go module of its own

merge_packages=(
	gcc libc6-dev # the race detector
	g++           # the simulated accelerator
	chromium      # the page of ringrun ui
	iproute2 nftables openssh-server procps
	python3-torch libopenblas0-pthread python3-venv
	coturn openmpi-bin
	qemu-user # the kernels for ARM
)
full_packages=(
	munge slurmctld slurmd slurm-client openssl curl
	libgloo-dev # a rival in the benchmarks
	bindfs      # a folder that hangs
	strace      # a fault at each system call
	llvm-19     # estimates the speed of the kernels for ARM
	man-db zsh fish
)

fail() {
	echo ".ci/run: $*" >&2
	exit 1
}

# download WHAT COMMAND... tries a command that needs the network up to three times.
download() {
	local what=$1 attempt output
	shift
	for attempt in 1 2 3; do
		output=$(timeout --foreground 20m "$@" 2>&1) && return
		echo "attempt $attempt of 3 to install $what has failed:" >&2
		tail -n 20 <<<"$output" >&2
		((attempt == 3)) || sleep $((5 * attempt))
	done
	fail "cannot install $what"
}

# keep NAME INSTALLER ARGUMENT... calls INSTALLER FOLDER ARGUMENT..., unless an earlier run has finished the same call.
keep() {
	local folder=$tools/$1 installer=$2 recipe
	shift 2
	recipe=$({ declare -f "$installer" && echo "$@"; } | sha256sum)
	if [[ -f $folder/recipe && $(<"$folder/recipe") == "$recipe" ]]; then
		return
	fi

	echo "installing $folder"
	rm -rf "$folder"
	"$installer" "$folder" "$@"
	echo "$recipe" >"$folder/recipe"
}

from_debian() (
	missing=()
	for name in "$@"; do
		[[ $(dpkg-query -Wf '${db:Status-Status}' "$name" 2>/dev/null) == installed ]] || missing+=("$name")
	done
	((${#missing[@]})) || exit 0

	# Debian would start the servers on this machine's own network.
	policy=/usr/sbin/policy-rc.d
	if [[ ! -e $policy ]]; then
		trap 'rm -f $policy' EXIT
		install -m 755 <(echo '#!/bin/sh' && echo 'exit 101') $policy
	fi

	echo "installing ${missing[*]}"
	export DEBIAN_FRONTEND=noninteractive
	download "the list of Debian's packages" apt-get update -q
	download "${missing[*]}" apt-get install -qy --no-install-recommends "${missing[@]}"
)

# unpacked_from_debian FOLDER PACKAGE is for a package of which the tests need only a tool, not the server.
unpacked_from_debian() (
	mkdir "$1"
	cd "$1"
	download "the list of Debian's packages" apt-get update -q
	download "$2" apt-get download -q "$2"
	dpkg-deb --extract ./*.deb .
)

from_conda() {
	command -v micromamba >/dev/null || fail "cannot install ${*:2}: there is no micromamba in PATH"
	download "${*:2}" micromamba create -qy -p "$1" --override-channels -c conda-forge "${@:2}"
}

# from_go FOLDER PACKAGE GO_VERSION; the last makes keep build it again for another Go.
from_go() {
	GOBIN=$1 GOGC=400 download "$2" go install "$2"
}

# with_pip FOLDER REQUIREMENT... makes an environment that also sees Debian's libraries.
with_pip() {
	$debian_python -m venv --system-site-packages "$1"
	download "${*:2}" "$1/bin/python" -m pip install --ignore-installed "${@:2}"
}

# torch_environment FOLDER PYTHON_VERSION PINS REQUIREMENT...
torch_environment() {
	local folder=$1
	local uv=("$tools/uv/bin/uv" --cache-dir "$tools/uv-cache") # so the environments share the files of CUDA
	"${uv[@]}" venv -q --python "$tools/python-$2/bin/python" "$folder"
	echo "$3" >"$folder/pins.txt"
	download "torch and its libraries" "${uv[@]}" pip install --python "$folder" -c "$folder/pins.txt" "${@:4}"

	# This also writes the bytecode of the modules that are in use, which uv leaves out.
	"$folder/bin/python" -c 'import torch._dynamo' || fail "the torch in $folder cannot be imported"
}

stage_install() {
	command -v apt-get >/dev/null || fail "the $TEST_TIER tier needs Debian's packages; go test ./... needs only Go"
	unshare --net --mount --pid --fork true || fail "the $TEST_TIER tier needs root, with the right to make namespaces"
	git cat-file -e ee8ae12 || fail "the linters and the test of the released manual need the history: git fetch --unshallow"

	mkdir -p "$tools" /run/sshd
	exec 9>"$tools/lock"
	flock --wait 3600 9 || fail "another run has been installing into $tools for an hour"

	# Installing leaves a processor idle, on which Go compiles meanwhile.
	download "the Go modules" go mod download
	download "the Go modules of the generator" go -C $generator mod download
	download "the Go modules of the README's example" go -C docs/examples list -deps ./lines
	GOGC=400 go build ./... 9>&- &
	compiler=$!
	trap 'kill $compiler 2>/dev/null' EXIT

	local pins
	pins=$(<.ci/requirements.txt)
	from_debian "${merge_packages[@]}"
	keep uv with_pip "$(grep '^uv==' <<<"$pins")"
	keep oldest-torch with_pip $(grep -E '^(pytest|pytest-xdist|execnet)==' <<<"$pins")
	keep "python-$main_python" from_conda "python=$main_python"
	keep torch torch_environment "$main_python" "$pins" -r .ci/requirements.txt
	keep "python-$newest_python" from_conda "python=$newest_python"
	keep newest-python torch_environment $newest_python "$pins" $(grep -vE '^(#|onnxruntime$)' .ci/requirements.in)
	keep staticcheck from_go honnef.co/go/tools/cmd/staticcheck@v0.8.2 "$(go env GOVERSION)"

	if [[ $TEST_TIER != merge ]]; then
		from_debian "${full_packages[@]}"
		download "the Go modules of the examples" go -C docs/examples list -deps -test ./...
		keep prometheus unpacked_from_debian prometheus
		keep nginx from_conda nginx=1.31.1
		keep openssh from_conda openssh=10.5p1 # Debian's sshd has no PerSourcePenalties
		keep kubernetes from_conda kubernetes-server=1.34 kubernetes-client=1.34 etcd
		keep horovod from_conda 'horovod=0.28.1=cpu_mpi_mpich*' pytorch-cpu=2.1 'numpy<2'
		keep "python-$rivals_python" from_conda "python=$rivals_python"

		# torchft cannot be imported with a later OpenTelemetry, and this one needs an older protobuf than the pinned one.
		keep torchft torch_environment $rivals_python "$(grep -v '^protobuf==' <<<"$pins")" \
			torch transformers torchft==0.2.0 opentelemetry-{sdk,exporter-otlp-proto-http}==1.39.1 \
			protobuf==6.33.6 importlib-metadata==8.7.1 googleapis-common-protos==1.76.0
		keep hivemind torch_environment $rivals_python "$pins" torch hivemind==1.1.12
	fi

	trap - EXIT
	wait $compiler
}
