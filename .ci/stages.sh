# The stages of .ci/run. Each runs in a shell of its own, and ends at its first failing command.
# Within a stage, TEST_TIER selects the tests.

merge_stages=(lint go python oldest_torch distribution race readme)
full_stages=("${merge_stages[@]}" newer_pythons services platforms)
soak_stages=(timed race seeds strikes cold_python generated_scripts kills benchmarks)

package=elastic/pytorch
services=./cmd/ringrun/internal/services

# After this time the tests of one Go package count as hanging.
case $TEST_TIER in
full) go_timeout=3h ;;
soak) go_timeout=8h ;;
*) go_timeout=30m ;;
esac

# go_test prints what go test does, and records each test for the summary.
go_test() {
	# The stage lint runs vet. Many tests wait for other processes, so three packages run at once.
	go test -json -count=1 -vet=off -p=3 -timeout=$go_timeout "$@" | python3 .ci/report.py go "$results/$stage.json"
}

# py_test PYTHON ARGUMENT... is the same for pytest.
py_test() {
	go build -o "$results/ringrun" ./cmd/ringrun
	trap 'rm -f "$results/ringrun"' EXIT
	TEST_RINGRUN=$results/ringrun "$1" -m pytest -v -n 3 --dist worksteal --junitxml "$(mktemp "$results/$stage.XXXX.xml")" "${@:2}"
}

use_current_torch() {
	export PATH=$tools/torch/bin:$PATH
	export TEST_HOROVOD=$tools/horovod/bin/python
	export TEST_TORCHFT=$tools/torchft/bin/python
	export TEST_HIVEMIND=$tools/hivemind/bin/python
}

# leave_out names tests for the summary, which a stage does not even start.
leave_out() {
	echo "$stage: $*" >>"$results/left-out"
}

# added_since COMMIT PATHSPEC... lists the files that a linter checks. Earlier ones are exempt.
added_since() {
	git diff --relative --name-only --diff-filter=A "$1" -- "${@:2}"
	git ls-files --others --exclude-standard -- "${@:2}"
}

# staticcheck_module FOLDER EXCLUSION...
staticcheck_module() (
	cd "$1"
	files=$(added_since ee8ae12 '*.go' ':!*/testdata/*' "${@:2}")
	packages=$(dirname $files | sort -u | sed 's|^|./|')

	# With -fail '' findings leave the exit status alone, so that any other failure shows.
	findings=$("$tools/staticcheck/staticcheck" -fail '' $packages) || fail "staticcheck has failed with status $?: $findings"
	if grep -F -f <(sed 's/$/:/' <<<"$files") <<<"$findings"; then
		fail "staticcheck has the findings above"
	fi
)

# The merge tier

stage_lint() {
	use_current_torch
	export GOGC=400 # compiling and analysing are faster with fewer garbage collections

	unformatted=$(gofmt -l .)
	[[ -z $unformatted ]] || fail "gofmt would change" $unformatted
	go vet ./...

	staticcheck_module . ":!$generator" ':!docs/examples'
	staticcheck_module $generator

	files=$(added_since 01b817e '*.py')
	ruff check --no-cache $files
	ruff format --no-cache --check $package .ci cmd/ringbench
	cd $package
	mypy --no-site-packages --cache-dir "$tools/mypy-cache"
}

# This is the README's test command.
stage_go() {
	use_current_torch
	PATH=$tools/nginx/bin:$PATH
	leave_out "the forms that tests have in later tiers (ringtest.InTier)"
	go_test ./...
}

stage_python() {
	use_current_torch
	py_test python3 $package/tests .ci/test_run.py -c $package/pyproject.toml
}

stage_oldest_torch() {
	if [[ $TEST_TIER == merge ]]; then
		leave_out "all but the private names, and a kill with Replica, join and DDP"
		py_test "$tools/oldest-torch/bin/python" $package/tests/test_{compatibility,replica_runs,scripts,survival}.py \
			-m 'versions and not long' -k 'missing_name or (kill and (gpt or ddp))'
	else
		leave_out "the Python tests that are marked long"
		py_test "$tools/oldest-torch/bin/python" $package/tests -m 'not long'
	fi
}

stage_distribution() {
	use_current_torch

	# The tests of one file share what they build.
	if [[ $TEST_TIER == merge ]]; then
		leave_out "test_release.py, test_source.py, and in test_wheel.py the tests of versions, of other launchers, and of an inactive environment"
		py_test python3 --dist loadfile $package/distribution/tests/test_wheel.py -k 'not (_version or torchrun or mpirun or not_activated)'
	else
		py_test python3 --dist loadfile $package/distribution/tests
	fi
}

stage_race() {
	export CGO_ENABLED=1
	race=(-race -short -parallel 2)
	leave_out "what -short skips; TestChurn, for a race within pion (see conn.close in ring/rtc)"

	if [[ $TEST_TIER == merge ]]; then
		sums='Loss|Exact|TypesAndOps|TestRest$|TwoLevels$' # many sums by the same few goroutines
		leave_out "the tests beyond the quick tier, the packages outside the collectives and the transports shm and tcp, and $sums"
		TEST_TIER=quick go_test "${race[@]}" -skip "TestChurn|$sums" ./allreduce ./ring ./ring/{shm,tcp}
		return
	fi

	# The tests of the merge tier compute so much that the detector needs over half an hour for them.
	tests=quick
	if [[ $TEST_TIER == soak ]]; then
		tests=merge
		race+=(-p=1)
	fi
	leave_out "the tests beyond the $tests tier"
	TEST_TIER=$tests go_test "${race[@]}" -skip TestChurn $(go list ./... | grep -v /membership)

	# On several processors the detector itself can crash when timers of virtual time fire at once: go.dev/issue/78156.
	TEST_TIER=merge go_test "${race[@]}" -cpu 1 ./membership/...
}

stage_readme() {
	go run ./cmd/ringrun -n 4 ./cmd/mnist -steps 30
}

# The full tier

stage_newer_pythons() {
	leave_out "the Python tests that are not marked versions"
	for version in "${newer_pythons[@]}"; do
		py_test "$tools/torch-$version/bin/python" $package/tests -m 'versions and not long'
	done
}

# These servers have timeouts of their own, so they do not run beside the other Go tests.
stage_services() {
	PATH=$PATH:$tools/kubernetes/bin:$tools/prometheus/usr/bin
	export TEST_TRANSFORMERS=$tools/torch
	go_test -parallel 4 $services -services
}

stage_platforms() {
	TEST_TIER=merge
	go_test -short -tags noasm ./allreduce/{codec,kernels,internal/simd,sparse/rowset} ./gorgonia_bridge/{blas,solver}
	go_test -tags noasm -run 'TypesAndOps|Collectives' ./allreduce
	GOARCH=arm64 go_test -short -exec qemu-aarch64 ./allreduce/{codec,kernels,internal/simd} ./ring
}

# The soak tier

# In this tier the tests of these packages run one at a time, and check how long things take.
stage_timed() {
	use_current_torch
	go_test -p=1 ./cmd/mnist ./cmd/ringrun ./elastic/web
}

stage_seeds() {
	go_test ./elastic -run TestChaos -seeds 200
	go_test ./membership/internal/consensus -run TestSimulation -seeds 20000
	go_test ./bench/methods
	go_test ./gorgonia_bridge -run TestRingSurvives -seeds 500
}

stage_strikes() {
	go_test ./cmd/mnist -run TestStrikesInTheUpdate -strikes 1000
}

stage_cold_python() {
	use_current_torch
	TEST_COLD=1 py_test python3 -n 0 $package/tests
}

stage_generated_scripts() {
	use_current_torch
	python3 $package/tests/soak.py 0 300 --keep "$results/scripts"
}

stage_kills() {
	use_current_torch
	for script in ddp horovod_train trainer accelerated lit; do
		python3 $package/tests/kills.py $package/tests/unchanged/$script.py
	done
}

stage_benchmarks() {
	go_test ./elastic -run 'TestStops$' -stop 300ms
	go test -p=1 -timeout=4h -run '^$' -bench . -benchtime 1x ./...
}
