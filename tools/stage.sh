#!/bin/sh
# Runs one stage of a make target and prints how long it took: `stage.sh NAME COMMAND...`.
name=$1
shift
started=$(date +%s)
"$@"
status=$?
seconds=$(($(date +%s) - started))
[ "$status" = 0 ] && outcome=passed || outcome=FAILED
printf 'stage %s: %s in %d:%02d\n' "$name" "$outcome" $((seconds / 60)) $((seconds % 60))
exit "$status"
