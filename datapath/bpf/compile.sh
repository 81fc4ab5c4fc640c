#!/bin/sh
# Kept for upgrade scripts that still call it. The compiled eBPF programs ship with the sources.
echo 'datapath/bpf/compile.sh: nothing to do. This step is no longer needed: the compiled programs come with DPR.'
