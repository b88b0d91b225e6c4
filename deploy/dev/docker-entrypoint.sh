#!/bin/bash
# Entry point of the development image. It translates the conventions of the LocalStack and ElasticMQ images into broker
# settings, runs the init scripts, and exits with the broker. See docs/deploy/docker.md.
#
# Use shell builtins until the broker has started, because each further process adds to the startup time.
shopt -s nullglob

# The user's variables must reach the init scripts unchanged, so the globals here have lowercase names.
endpoint=http://localhost:4566
broker_flags=()
broker_pid=
init_pid=

log() { printf 'leasemq: %s\n' "$*" >&2; }

is_true() { [[ ${1,,} == 1 || ${1,,} == true ]]; }

# default NAME VALUE exports a variable, unless the user has set it or VALUE is empty.
default() { [[ ${!1} || -z $2 ]] || export "$1=$2"; }

# append NAME ITEM adds to a comma-separated list.
append() { export "$1=${!1:+${!1},}$2"; }

read_localstack_variables() {
	local name item items
	for name in "${!LOCALSTACK_@}"; do
		[[ $name == LOCALSTACK_HOST* || $name != LOCALSTACK_[A-Z]* ]] || export "${name#LOCALSTACK_}=${!name}"
	done

	IFS=', ' read -ra items <<<"4566,$GATEWAY_LISTEN,$EDGE_PORT"
	for item in "${items[@]}"; do
		[[ $item =~ (^|:)([0-9]+)$ ]] && append BROKER_SQS_EXTRA_PORTS "${BASH_REMATCH[2]}"
	done

	IFS=', ' read -ra items <<<"${SERVICES//[\"\']/}"
	for item in "${items[@],,}"; do
		case $item in
		sqs | sqs-query | sns | sts | '') ;;
		sqs:* | sns:*) append BROKER_SQS_EXTRA_PORTS "${item#*:}" ;;
		*) log "SERVICES: $item is not available; this image serves SQS and SNS" ;;
		esac
	done

	# Testcontainers sets these without the mapped port, so they would not make usable queue URLs.
	for name in LOCALSTACK_HOST HOSTNAME_EXTERNAL LOCALSTACK_HOSTNAME; do
		[[ ${!name} ]] || continue
		[[ ${!name#*://} =~ ^[[:alnum:]._-]+ ]] && append BROKER_ALLOWED_HOSTS "${BASH_REMATCH[0]},*.${BASH_REMATCH[0]}"
		log "$name: clients may use this host, but queue URLs have the host of each request unless BROKER_SQS_URL_BASE is set"
	done

	default AWS_DEFAULT_REGION "$DEFAULT_REGION"
	case ${LS_LOG,,} in
	trace* | debug) default BROKER_LOG_LEVEL debug ;;
	warn*) default BROKER_LOG_LEVEL warn ;;
	info | error) default BROKER_LOG_LEVEL "${LS_LOG,,}" ;;
	esac
	is_true "$DEBUG" && default BROKER_LOG_LEVEL debug
	is_true "$PERSISTENCE" && default BROKER_STORAGE_DIR /var/lib/localstack/leasemq
	default BROKER_ALLOWED_ORIGINS "$EXTRA_CORS_ALLOWED_ORIGINS"
	default BROKER_SNS_CERTIFICATE_URL_BASE "${SNS_CERT_URL_HOST:+https://$SNS_CERT_URL_HOST}"

	for name in DATA_DIR USE_SSL DOCKER_HOST AUTH_TOKEN API_KEY ENFORCE_IAM EAGER_SERVICE_LOADING PORT_WEB_UI \
		SQS_ENDPOINT_STRATEGY SQS_PROVIDER SQS_PORT_EXTERNAL "${!SQS_DELAY_@}" "${!SQS_DISABLE_@}" "${!SQS_ENABLE_@}" \
		"${!DISABLE_CORS_@}" "${!SNAPSHOT_@}" "${!LAMBDA_@}"; do
		[[ ${!name} ]] && log "$name has no effect on the broker"
	done
}

# read_arguments separates the broker's flags from the Java options of ElasticMQ.
read_arguments() {
	local path argument java_options properties=() file=$BROKER_IMPORT
	# The locations in the official images, in roribio16/alpine-sqs (two), and in s12v/elasticmq.
	for path in {/opt,/opt/custom,/opt/config,/etc/elasticmq}/elasticmq.conf; do
		[[ -z $file && -f $path ]] && file=$path
		[[ -d $path ]] && log "ignoring $path, which is a directory; check the source of the mount"
	done
	read -ra java_options <<<"$JAVA_TOOL_OPTIONS $JAVA_OPTS"
	if [[ $1 == --* ]]; then
		broker_flags=("$@")
		set --
	fi
	for argument in "${java_options[@]}" "$@"; do
		case $argument in
		-Dconfig.file=*) file=${argument#*=} ;;
		-Dlogback.* | -Djava.*) log "ignoring the argument $argument" ;;
		-D*=*) properties+=("${argument#-D}") ;;
		*) log "ignoring the argument $argument; to run another program, override the entry point" ;;
		esac
	done
	import_elasticmq "$file" "${properties[@]}"
}

# import_elasticmq FILE KEY=VALUE... imports the file, if there is one, with the properties overriding it.
import_elasticmq() {
	local file=$1 property line text=
	shift
	[[ -z $file || $file == /* ]] || file=$PWD/$file
	if [[ -r $file ]]; then
		while read -r line || [[ $line ]]; do
			[[ $line == '#'* || $line == //* ]] || text+="$line "
		done <"$file"
	fi
	local persistent='(queues|messages)-storage(\.|[ =:]*\{[^}]*)enabled[ =:"]*(true|on|yes)'
	[[ "$text $*" =~ $persistent ]] && default BROKER_STORAGE_DIR /data/leasemq
	local bound='rest-sqs(\.|[ =:]*\{[^}]*)bind-hostname[ =:"]*([[:alnum:]._-]+)'
	if [[ "$text $*" =~ $bound && ${BASH_REMATCH[2]} != @(0.0.0.0|127.0.0.1|localhost) ]]; then
		log "SQS listens on all of the container's addresses, not only on ${BASH_REMATCH[2]}, because the health check uses localhost"
		set -- "$@" rest-sqs.bind-hostname=0.0.0.0
	fi
	if (($#)); then
		{
			[[ $file ]] && echo "include required(file(\"$file\"))"
			for property; do
				echo "${property%%=*} = \"\"\"${property#*=}\"\"\""
			done
		} >"$run_dir/arguments.conf"
		file=$run_dir/arguments.conf
	fi
	[[ $file ]] && export BROKER_IMPORT=$file
}

# record appends a line to the file behind /_localstack/init: "STAGE STATE PATH" for a script, or "STAGE" at the end of a stage.
record() { printf '%s\n' "$*" >>"$BROKER_SQS_INIT_LOG"; }

# find_scripts STAGE DIRECTORY adds to the array "scripts" in LocalStack's order: files by name, then subdirectories.
find_scripts() {
	local LC_ALL=C path
	for path in "$2"/*; do
		if [[ -f $path && ($path == *.sh || $path == *.py) ]]; then
			scripts+=("$1 $path")
			record "$1" UNKNOWN "$path"
		elif [[ -f $path || $path == *.sh ]]; then
			log "not running $path, which is not a .sh or .py file"
		fi
	done
	for path in "$2"/*; do
		[[ -d $path && ! -L $path ]] && find_scripts "$1" "$path"
	done
}

find_all_scripts() {
	local stage
	scripts=()
	for stage in BOOT START READY SHUTDOWN; do
		find_scripts $stage "/etc/localstack/init/${stage,,}.d"
	done
	# A setup for several versions of LocalStack mounts the same scripts in both places.
	if [[ ${scripts[*]} != *'READY /'* ]]; then
		find_scripts READY "$legacy_dir"
	elif [[ -d $legacy_dir ]]; then
		log "ignoring $legacy_dir, because /etc/localstack/init/ready.d has scripts"
	fi
}

# run_script runs a file even if it has lost its executable bit. LocalStack runs the legacy directory with bash, whatever
# the first line says.
run_script() {
	local first interpreter=(bash)
	read -r first <"$1"
	if [[ $1 == *.py ]]; then
		interpreter=(python3 -u)
	elif [[ $first == '#!'* && $1 != "$legacy_dir"/* ]]; then
		read -ra interpreter <<<"${first:2}"
	fi
	if [[ $1 == *.sh && $first == *$'\r' ]]; then
		log "$1 has CRLF line endings, which break shell scripts; convert it to LF, and add '*.sh eol=lf' to .gitattributes"
	fi
	LEASEMQ_INIT_SCRIPT=$1 "${interpreter[@]}" "$1"
}

run_scripts() {
	local entry path
	for entry in "${scripts[@]}"; do
		[[ $entry == "$1 "* ]] || continue
		path=${entry#* }
		if [[ ! -w $HOME ]]; then # "aws configure" needs a home directory
			cp -r /etc/skel/.aws "$run_dir"
			[[ -d $HOME/.aws ]] && cp -r "$HOME/.aws" "$run_dir"
			export HOME=$run_dir
		fi
		log "running $path"
		record "$1" RUNNING "$path"
		run_script "$path" & # unlike a foreground command, wait lets signals through
		if wait $!; then
			record "$1" SUCCESSFUL "$path"
		else
			log "ERROR: init script $path failed with exit status $?"
			record "$1" ERROR "$path"
		fi
	done
}

# faults CURL_ARGUMENT... calls the broker's route for injected faults.
faults() { curl -fs --noproxy '*' --max-time 10 -H 'Content-Type: application/json' "$@" "$endpoint/_leasemq/faults"; }

# run_scripts_without_faults STAGE suspends the rules of BROKER_CHAOS, because scripts do not expect a send to fail.
run_scripts_without_faults() {
	[[ ${scripts[*]} == *"$1 /"* ]] || return 0
	local rule rules
	mapfile -t rules < <(faults | jq -c '.faults[] | del(.matched, .fired)')
	((${#rules[@]} == 0)) || faults -o /dev/null -X DELETE
	run_scripts "$1"
	for rule in "${rules[@]}"; do
		faults -o /dev/null -d "$rule" || log "ERROR: cannot restore the fault $rule"
	done
}

run_broker() {
	[[ $AWS_ENDPOINT_URL == "$endpoint" ]] && unset AWS_ENDPOINT_URL # would point a bridge to AWS at the broker itself
	if [[ -z $BROKER_STORAGE_DIR$BROKER_CONFIG && ! ${broker_flags[*]} =~ --data|--config|storage\.dir ]]; then
		default BROKER_STORAGE_IN_MEMORY true
	fi
	if [[ -z $BROKER_CONFIG && ${broker_flags[*]} != *--config* ]]; then # the variable would override the file
		default BROKER_SQS_VALIDATION elasticmq
	fi
	exec broker "${broker_flags[@]}" --ports-file "$run_dir/ports.json"
}

# initialize waits for the broker, runs the scripts, and prints the lines that Testcontainers and others wait for.
initialize() {
	until [[ -e $run_dir/ports.json ]]; do
		sleep 0.01
	done
	run_scripts_without_faults READY
	if [[ ${scripts[*]} == *'READY /'* ]]; then
		curl -fsS --noproxy '*' -o /dev/null -X POST "$endpoint/_leasemq/state/baseline" ||
			log "cannot save the state; a reset will remove what the init scripts created"
	fi
	record READY
	echo "=== ElasticMQ server (replaced by LeaseMQ) started in $(((${EPOCHREALTIME/[.,]/} - start_time) / 1000)) ms ==="
	echo "Started SQS rest server"
	echo "Ready."
}

stop() {
	[[ $broker_pid ]] || exit 0
	trap 'kill -KILL $broker_pid; exit 1' TERM INT
	kill "$init_pid" 2>/dev/null
	run_scripts_without_faults SHUTDOWN
	record SHUTDOWN
	kill "$broker_pid"
	wait "$broker_pid"
	exit $?
}

# Open a shell on request. LocalStack ignores its arguments, so any other command in a Compose file must not replace the broker.
[[ $* =~ ^(/usr)?(/bin/)?(ba)?sh$ ]] && exec "$1"

start_time=${EPOCHREALTIME/[.,]/}
trap stop TERM INT
trap 'kill -HUP $broker_pid' HUP
log "this development image has no login and is not for production"

# Each start has its own directory, so a restart never sees an old status. /dev/shm is writable in a read-only container.
run_dir=$(mktemp -d -p /dev/shm 2>/dev/null || mktemp -d -p /tmp) || exit
trap 'kill $init_pid 2>/dev/null; rm -rf "$run_dir"' EXIT
export BROKER_SQS_INIT_LOG=$run_dir/init.log

read_localstack_variables
read_arguments "$@"
legacy_dir=${INIT_SCRIPTS_PATH:-/docker-entrypoint-initaws.d}
find_all_scripts
for stage in BOOT START; do
	run_scripts $stage
	record $stage
done

run_broker &
broker_pid=$!
initialize &
init_pid=$!

# SIGHUP interrupts wait, although the broker keeps running.
while kill -0 $broker_pid 2>/dev/null; do
	wait $broker_pid
done
wait $broker_pid
