# The stages of .ci/run. Each runs in a shell of its own, and ends at its first failing command.
# Within a stage, TEST_TIER selects the tests. All work is done in jobs; see jobs.sh.

merge_stages=(lint arm64 go python newest_python oldest_torch distribution race readme)
full_stages=("${merge_stages[@]}" services platforms)
soak_stages=(timed race seeds strikes replacements cold_python generated_scripts kills benchmarks)

package=elastic/pytorch
services=./cmd/ringrun/internal/services
merge_race_packages="./allreduce ./ring ./ring/shm ./ring/tcp"

# After this time the tests of one Go package count as hanging.
case $TEST_TIER in
full) go_timeout=3h ;;
soak) go_timeout=8h ;;
*) go_timeout=30m ;;
esac

# go_test prints what go test does, and records each test for the summary.
go_test() {
	# The stage lint runs vet. Many tests wait for other processes, so three packages run at once.
	go test -json -count=1 -vet=off -p=3 -timeout=$go_timeout "$@" | python3 .ci/report.py go "$job_folder/go.json"
}

# go_packages PACKAGES OPTION... tests some packages. In the long tiers each is a job.
go_packages() {
	local packages each
	if ! is_long_tier; then
		job "go test" go_test "${@:2}" $1
		return
	fi

	packages=$(go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' $1)
	for each in $packages; do
		job "${each#github.com/ringrun/ringrun/}" go_test "${@:2}" "$each"
	done
}

# use_ringrun builds the executable for all Python tests of this run.
use_ringrun() {
	export TEST_RINGRUN=$results/ringrun
	[[ -f $TEST_RINGRUN ]] || go build -o "$TEST_RINGRUN" ./cmd/ringrun
}

# py_test PYTHON ARGUMENT... is go_test for pytest.
py_test() {
	"$1" -m pytest -v --junitxml "$job_folder/python.xml" "${@:2}"
}

# py_files PYTHON FILES OPTION... is go_packages for pytest. A test mostly waits for its workers, so three run at once.
py_files() {
	local file
	use_ringrun
	if ! is_long_tier; then
		job pytest py_test "$1" -n 3 --dist worksteal "${@:3}" $2
		return
	fi

	for file in $2; do
		job "${file##*/}" py_test "$1" "${@:3}" "$file"
	done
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
	job linters run_linters
}

run_linters() {
	use_current_torch
	export GOGC=400 # compiling and analysing are faster with fewer garbage collections

	unformatted=$(gofmt -l .)
	[[ -z $unformatted ]] || fail "gofmt would change" $unformatted
	go vet ./...

	staticcheck_module . ":!$generator" ':!docs/examples'
	staticcheck_module $generator
	check_generated_kernels

	files=$(added_since 01b817e '*.py')
	ruff check --no-cache $files
	ruff format --no-cache --check $package .ci cmd/ringbench
	cd $package
	mypy --no-site-packages --cache-dir "$tools/mypy-cache"
}

# The other generated kernels have a test in cmd/internal/kernelgen. These come from a module that go test does not enter.
check_generated_kernels() {
	local simd=${generator%/*} file
	go -C $generator run . -out "$job_folder/kernels_amd64.s" -stubs "$job_folder/kernels_amd64.go" -pkg simd

	# The first line repeats the command, with its paths.
	for file in kernels_amd64.{s,go}; do
		cmp <(tail -n +2 "$simd/$file") <(tail -n +2 "$job_folder/$file") || fail "$simd/$file is out of date: run go generate ./$simd"
	done
}

# arm_test is go_test under qemu, on a processor that has only what every arm64 processor has.
arm_test() {
	GOARCH=arm64 go_test -short -exec 'qemu-aarch64 -cpu cortex-a53' "$@"
}

# This stage comes before the stage go, some of whose tests then find the packages compiled for arm64.
stage_arm64() {
	export GOGC=400
	kernels="./allreduce/internal/simd ./gorgonia_bridge/internal/kernels ./gorgonia_bridge/solver"
	job vet env GOARCH=arm64 go vet $kernels

	leave_out "what -short skips; in blas, the packages behind it, and solver, the tests of all but the kernels, which the stage platforms runs"
	job "sums and codecs" arm_test ./allreduce/{codec,internal/simd}
	job "products and solvers" arm_test ./gorgonia_bridge/{blas,solver,internal/{kernels,engine,compiler}} \
		-run 'Golden|Kernels|Inside|ElementLoops|Functions|NotFinite|Subnormal|DotTiles|Transpose|Pool|Largest|Squares|Tiny'
}

# This is the README's test command.
stage_go() {
	use_current_torch
	PATH=$tools/nginx/bin:$PATH
	leave_out "the forms that tests have in later tiers (ringtest.InTier)"
	at_once=3

	# The long tests of the bridge use one core, and would otherwise run alone at the end.
	go_packages "./gorgonia_bridge/... ./..."
}

stage_python() {
	use_current_torch
	at_once=3
	py_files python3 "$package/tests/test_*.py .ci/test_run.py" -c $package/pyproject.toml
}

stage_newest_python() {
	test_other_versions "$tools/newest-python/bin/python"
}

stage_oldest_torch() {
	test_other_versions "$tools/oldest-torch/bin/python"
}

# test_other_versions PYTHON runs a short set of the Python tests, or in the full tier those of the merge tier.
test_other_versions() {
	if [[ $TEST_TIER == merge ]]; then
		leave_out "the Python tests that are not marked versions"
		py_files "$1" $package/tests -m 'versions and not long'
	else
		at_once=3
		TEST_TIER=merge py_files "$1" "$package/tests/test_*.py"
	fi
}

stage_distribution() {
	use_current_torch

	# The tests of one file share what they build.
	if [[ $TEST_TIER == merge ]]; then
		# These tests leave a processor idle, on which Go compiles for the stage race. That stage reports any error.
		if [[ " ${stages[*]} " == *" race "* ]]; then
			CGO_ENABLED=1 go list -race -test -deps -export $merge_race_packages &>/dev/null 8>&- &
		fi

		leave_out "test_release.py and test_source.py"
		py_files python3 $package/distribution/tests/test_wheel.py -n 0
	else
		py_files python3 "$package/distribution/tests/test_*.py"
	fi
}

stage_race() {
	export CGO_ENABLED=1
	race=(-race -short -parallel 2)
	leave_out "what -short skips; TestChurn, for a race within pion (see conn.close in ring/rtc)"

	if [[ $TEST_TIER == merge ]]; then
		sums='Loss|Exact|TypesAndOps|TestRest$|TwoLevels$' # many sums by the same few goroutines
		leave_out "the tests beyond the quick tier, the packages outside the collectives and the transports shm and tcp, and $sums"
		TEST_TIER=quick go_packages "$merge_race_packages" "${race[@]}" -skip "TestChurn|$sums"
		return
	fi

	if [[ $short ]]; then
		leave_out "the tests beyond the merge tier, and all packages but those of the transports and of sessions"
		TEST_TIER=merge go_packages "./ring/... ./elastic/internal/session" "${race[@]}" -skip TestChurn
		return
	fi

	# The tests of the merge tier compute so much that the detector needs over half an hour for them.
	tests=quick
	at_once=2
	if [[ $TEST_TIER == soak ]]; then
		tests=merge
		at_once=1
	fi
	leave_out "the tests beyond the $tests tier"
	virtual_peers='/(elastic|elastic/loop|gorgonia_bridge|batches|simulation|generated/loops)$'
	TEST_TIER=$tests go_packages "$(go list ./... | grep -Ev "/membership|$virtual_peers")" "${race[@]}" -skip TestChurn

	# On several processors the detector itself can crash when timers of virtual time fire at once: go.dev/issue/78156.
	TEST_TIER=merge go_packages ./membership/... "${race[@]}" -cpu 1
	TEST_TIER=$tests go_packages "$(go list ./... | grep -E "$virtual_peers")" "${race[@]}" -cpu 1
}

stage_readme() {
	job lines train_readme_example
	job mnist go run ./cmd/ringrun -n 4 ./cmd/mnist -steps 30
}

# The README's first command must train a model, and leave nothing that git would list.
train_readme_example() {
	local command before
	command=$(grep -m 1 -A 1 '^```sh$' README.md | tail -n 1)
	before=$(git status --porcelain)
	touch "$job_folder/began"

	sh -c "$command"
	[[ best.json -nt $job_folder/began ]] || fail "the README's first command has written no best.json: $command"
	[[ $(git status --porcelain) == "$before" ]] || fail "the README's first command has left files:" "$(git status --porcelain)"
}

# The full tier

# These servers have timeouts of their own, so they do not run beside the other Go tests.
stage_services() {
	PATH=$PATH:$tools/kubernetes/bin:$tools/prometheus/usr/bin
	export TEST_TRANSFORMERS=$tools/torch
	job services go_test -parallel 4 $services -services
}

stage_platforms() {
	TEST_TIER=merge
	job "kernels without assembly" go_test -short -tags noasm ./allreduce/{codec,kernels,internal/simd,sparse/rowset} ./gorgonia_bridge/{blas,solver,internal/{kernels,engine,compiler}}
	job "collectives without assembly" go_test -tags noasm -run 'TypesAndOps|Collectives' ./allreduce
	job arm64 arm_test ./allreduce/kernels ./ring ./gorgonia_bridge/{blas,solver,internal/{kernels,engine,compiler}}
	job macOS env GOOS=darwin GOARCH=arm64 GOGC=400 go vet ./...
}

# The soak tier

# amount WHOLE SHORT prints the first, or with --short the second.
amount() {
	[[ $short ]] && echo "$2" || echo "$1"
}

# In this tier the tests of these packages run one at a time, and check how long things take.
stage_timed() {
	use_current_torch
	PATH=$tools/nginx/bin:$PATH

	tests=.
	if [[ $short ]]; then
		tests='^Test(RealKill|Silent.*|Lid|HostOutOfReach|StoppedIsNamed|UI|PeerKilled|PeerHangs)$'
		leave_out "all tests but $tests"
	fi
	go_packages "./cmd/mnist ./cmd/ringrun ./elastic/web" -run "$tests"
}

stage_seeds() {
	[[ -z $short ]] || leave_out "all tests of cmd/ringbench/internal/methods but TestAdasum"
	job chaos go_test ./elastic -run TestChaos -seeds "$(amount 200 20)"
	job consensus go_test ./membership/internal/consensus -run TestSimulation -seeds "$(amount 20000 2000)"
	job peers go_test ./gorgonia_bridge/internal/simulation -run TestSimulation -seeds "$(amount 2000 200)"
	job supervisors go_test ./cmd/ringrun/internal/launcher -run TestSimulation -seeds "$(amount 10000 1000)"
	job methods go_test ./cmd/ringbench/internal/methods -run "$(amount . TestAdasum)"
	job bridge go_test ./gorgonia_bridge/internal/batches -run TestRingSurvives -seeds "$(amount 500 50)"
	job loops go_test ./gorgonia_bridge/internal/generated/loops -run TestGeneratedLoops -seeds "$(amount 10000 500)"
	job graphs go_test ./gorgonia_bridge/internal/generated/graphs -run TestGraphs -seeds "$(amount 30000 3000)"
}

stage_strikes() {
	job strikes go_test ./cmd/mnist -run TestStrikesInTheUpdate -strikes "$(amount 1000 50)"
}

stage_replacements() {
	use_current_torch
	steady="-X $(go list ./cmd/ringrun/internal/life).steadyBackoff=yes"
	for program in Go Replica; do
		job $program go_test -ldflags "$steady" ./cmd/ringrun -run TestReplacementsLevelOff/$program -replacements "$(amount 200 160)"
	done
}

stage_cold_python() {
	use_current_torch
	export TEST_COLD=1
	if [[ $short ]]; then
		leave_out "the Python tests that are not marked versions"
		use_ringrun
		job versions py_test python3 $package/tests -m 'versions and not long'
	else
		py_files python3 "$package/tests/test_*.py"
	fi
}

stage_generated_scripts() {
	use_current_torch
	use_ringrun

	# The full tier has the seeds below these.
	job "Replica in new forks" python3 $package/tests/replica_trials.py 2000 "$(amount 1000 20)" --fresh
	job "Replica under the launcher" python3 $package/tests/replica_trials.py 3000 "$(amount 200 5)" --launcher
}

stage_kills() {
	use_current_torch
	use_ringrun
	for script in ddp horovod_train trainer accelerated lit; do
		job $script python3 $package/tests/kills.py --times "$(amount 20 2)" $package/tests/unchanged/$script.py
	done
}

stage_benchmarks() {
	packages=./...
	if [[ $short ]]; then
		packages="./allreduce/kernels ./ring/shm ./ring/tcp ./elastic/blackbox ./elastic/internal/metrics ./gorgonia_bridge/solver ./cmd/ringrun"
		leave_out "the benchmarks of all packages but $packages"
	fi

	job stops go_test ./elastic -run 'TestStops$' -stop 300ms
	job benchmarks go test -p=1 -timeout=4h -run '^$' -bench . -benchtime 1x $packages
}
