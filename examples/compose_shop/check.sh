#!/bin/sh
# An accepted order is charged exactly once. If the request failed, it is charged at most once.
charges=$(curl -fsS "$1/charges") || exit 126
echo "$charges charges"
[ "$charges" = 1 ] || { [ "$SPLITBRAIN_ACT" = unknown ] && [ "$charges" = 0 ]; }
