# A stage consists of jobs, such as the tests of one Go package or of one Python file. Each job has a folder with its
# verdict, its time and its output. The long tiers keep these folders for each state of the tree, and continue from them.
#
# $results/jobs lists the jobs of the present run, each as "ran", "recorded" or "pending".

at_once=1 # jobs; a stage of a long tier may raise it

is_long_tier() {
	[[ $tier == full || $tier == soak ]]
}

# tree_hash covers all files that git does not ignore, committed or not, and so also the pinned libraries.
tree_hash() (
	export GIT_INDEX_FILE=$results/index.$BASHPID
	git add --all && git write-tree && rm "$GIT_INDEX_FILE"
)

open_records() {
	touch "$results/jobs"
	records=$results/records
	if is_long_tier; then
		tree=$(tree_hash) || fail "the $tier tier needs a git checkout"
		records=$tools/records/$tier${short:+-short}-${tree:0:12}-$(go env GOVERSION)
	fi
	mkdir -p "$records"

	exec 8>"$records/lock"
	flock --nonblock 8 || fail "another run of the $tier tier is testing the same tree, in $records"

	# Failed jobs run again only after all others, or they could use up each run's time.
	for stage in "${stages[@]}"; do
		for verdict in "$records/$stage"/*/verdict; do
			if [[ -f $verdict ]] && [[ $again || (! -e $records/unfinished && $(<"$verdict") == fail*) ]]; then
				set_aside "${verdict%/verdict}"
			fi
		done
	done
	touch "$records/unfinished"
}

close_records() {
	grep -q '^pending' "$results/jobs" || rm "$records/unfinished"
}

# set_aside FOLDER makes room for another attempt at a job. The output of one that has not passed stays.
set_aside() {
	if grep -qs '^pass' "$1/verdict"; then
		rm -r "$1"
	else
		mkdir -p "$records/earlier"
		mv -T "$1" "$(mktemp -d "$records/earlier/$stage-${1##*/}.XXXX")"
	fi
}

# Each run starts at least one job, so that a series of runs ends.
is_out_of_time() {
	[[ $minutes ]] && ((SECONDS >= 60 * minutes)) && grep -q '^ran' "$results/jobs"
}

list_job() {
	printf '%s\t%s\t%s\t%s\n' "$1" "$stage" "$job_name" "$job_folder" >>"$results/jobs"
}

# job NAME COMMAND... runs a command, which may leave files in $job_folder. NAME must be unique within the stage.
job() {
	local job_name=$1 job_folder=$records/$stage/${1//[^[:alnum:]_-]/_}
	shift

	if ! is_long_tier; then
		list_job ran
		run_job "$@"
		grep -q '^pass' "$job_folder/verdict"
		return
	fi
	if [[ -f $job_folder/verdict ]]; then
		list_job recorded
		return
	fi

	while (($(jobs -rp | wc -l) >= at_once)); do
		wait -n || true
	done
	if is_out_of_time; then
		list_job pending
		return
	fi

	[[ ! -d $job_folder ]] || set_aside "$job_folder" # it was interrupted
	list_job ran
	if ((at_once == 1)); then
		run_job "$@"
	else
		(
			trap - INT QUIT # bash ignores these in the background, and the tests would inherit that
			run_job "$@" >/dev/null
			cat "$job_folder/output"
		) &
	fi
}

run_job() {
	local began=$SECONDS verdict=pass
	mkdir -p "$job_folder"

	set +e
	log_to "$job_folder/output" "$@" 8>&-
	(($? == 0)) && python3 .ci/report.py check "$tier" "$stage" "$job_folder" || verdict=fail
	set -e

	if is_long_tier && [[ $(tree_hash) != "$tree" ]]; then
		echo "the tree has changed during this run, so $job_name gets no verdict" | tee -a "$job_folder/output"
		return
	fi
	echo "$verdict $((SECONDS - began))" >"$job_folder/verdict.new"
	mv "$job_folder/verdict.new" "$job_folder/verdict"
}

# log_to FILE COMMAND... shows the output of a command, and keeps it in a file. It ends with the command: a pipe to tee
# would stay open for as long as any process lives that a test has left behind.
log_to() {
	local log=$1
	shift
	: >"$log"

	(
		trap - INT QUIT # as in job
		set -e
		"$@"
	) >>"$log" 2>&1 &
	tail --lines=+1 --follow --sleep-interval=0.1 --pid=$! "$log"
	wait $!
}
