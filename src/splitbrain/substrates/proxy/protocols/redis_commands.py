"""Which Redis commands are calls, which of them write, and where their keys are.

A command that is not listed is a call that may write. An omission then costs only attempts, and
cannot leave a write untested.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from splitbrain.substrates.proxy.protocols.signatures import mask_key, vocabulary

_SESSION_COMMANDS = vocabulary("""
    ASKING AUTH COMMAND DISCARD ECHO HELLO INFO MONITOR MULTI PING QUIT READONLY READWRITE RESET ROLE
    SELECT TIME UNWATCH WATCH
""")
_HARMLESS_SUBCOMMANDS = {
    "ACL": vocabulary("CAT DRYRUN GENPASS GETUSER LIST USERS WHOAMI"),
    "CLIENT": vocabulary("""
        CACHING CAPA GETNAME GETREDIR ID INFO LIST MAINT_NOTIFICATIONS NO-EVICT NO-TOUCH REPLY SETINFO
        SETNAME TRACKING TRACKINGINFO
    """),
    "CLUSTER": vocabulary(
        "INFO KEYSLOT LINKS MYID MYSHARDID NODES REPLICAS SHARDS SLAVES SLOTS"
    ),
    "CONFIG": vocabulary("GET"),
    "FUNCTION": vocabulary("DUMP LIST STATS"),
    "LATENCY": vocabulary("DOCTOR GRAPH HISTOGRAM HISTORY LATEST"),
    "MEMORY": vocabulary("DOCTOR MALLOC-STATS STATS USAGE"),
    "MODULE": vocabulary("LIST"),
    "SCRIPT": vocabulary("EXISTS"),
    "SENTINEL": vocabulary(
        "GET-MASTER-ADDR-BY-NAME MASTER MASTERS MYID REPLICAS SENTINELS SLAVES"
    ),
    "SLOWLOG": vocabulary("GET LEN"),
}
ADMINISTRATION = frozenset(_HARMLESS_SUBCOMMANDS)
"""Commands whose effect depends on their subcommand."""
SUBSCRIPTIONS = vocabulary(
    "SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE"
)
READS = vocabulary("""
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DUMP EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO GEODIST
    GEOHASH GEOPOS GEOSEARCH GET GETBIT GETRANGE HEXISTS HGET HGETALL HKEYS HLEN HMGET HPTTL
    HRANDFIELD HSCAN HSTRLEN HTTL HVALS JSON.GET JSON.MGET KEYS LCS LINDEX LLEN LPOS LRANGE MGET
    OBJECT PEXPIRETIME PFCOUNT PTTL PUBSUB RANDOMKEY SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER
    SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUNION TTL TYPE WAIT WAITAOF XINFO XLEN
    XPENDING XRANGE XREAD XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE
    ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE
    ZREVRANK ZSCAN ZSCORE ZUNION
""")
CONDITIONAL_WRITES = vocabulary("""
    BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN COPY DEL EXPIRE EXPIREAT GETDEL
    GETEX HDEL HSETNX LMOVE LMPOP LPOP LPUSHX LREM MOVE MSETNX PERSIST PEXPIRE PEXPIREAT RENAMENX
    RPOP RPOPLPUSH RPUSHX SADD SETNX SMOVE SPOP SREM UNLINK XACK XDEL XREADGROUP XTRIM ZMPOP ZPOPMAX
    ZPOPMIN ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE
""")
"""Writes that have changed nothing if their reply is empty."""
SCRIPTS = vocabulary("EVAL EVALSHA EVAL_RO EVALSHA_RO FCALL FCALL_RO")
_OTHER_WRITES = vocabulary("""
    APPEND BITFIELD BITOP DECR DECRBY EXEC FLUSHALL FLUSHDB GEOADD GEORADIUS GEOSEARCHSTORE GETSET
    HEXPIRE HGETDEL HGETEX HINCRBY HINCRBYFLOAT HMSET HPERSIST HPEXPIRE HSET HSETEX INCR INCRBY
    INCRBYFLOAT LINSERT LPUSH LSET LTRIM MSET PFADD PFMERGE PSETEX PUBLISH RENAME RESTORE RPUSH
    SDIFFSTORE SET SETBIT SETEX SETRANGE SINTERSTORE SORT SPUBLISH SUNIONSTORE XADD XAUTOCLAIM XCLAIM
    XGROUP XSETID ZADD ZDIFFSTORE ZINCRBY ZINTERSTORE ZRANGESTORE ZUNIONSTORE
""")
ATOMIC_WRITES = CONDITIONAL_WRITES | _OTHER_WRITES
"""Writes that have changed nothing if their reply is an error."""
KNOWN = _SESSION_COMMANDS | ADMINISTRATION | SUBSCRIPTIONS | READS | SCRIPTS | ATOMIC_WRITES

_SUBCOMMAND = re.compile(rb"[A-Za-z_-]{1,32}")
_REACHES_DATA = re.compile(rb"\b(?:redis|server|_G|getfenv)\b")
"""Every way in which Lua can obtain the server's interface."""
_MOVES = "BLMOVE BRPOPLPUSH COPY LMOVE RENAME RENAMENX RPOPLPUSH SMOVE"
_KEY_POSITIONS = {
    name: positions
    for names, positions in (
        ("DBSIZE EXEC FLUSHALL FLUSHDB PUBSUB RANDOMKEY SCAN WAIT WAITAOF", slice(0)),
        ("DEL EXISTS MGET PFCOUNT PFMERGE SDIFF SINTER SUNION UNLINK", slice(None)),
        ("BLPOP BRPOP BZPOPMAX BZPOPMIN", slice(-1)),
        (_MOVES, slice(2)),
        ("MSET MSETNX", slice(0, None, 2)),
        ("BITOP OBJECT XGROUP XINFO", slice(1, 2)),
    )
    for name in names.split()
}
_KEY_COUNT_POSITIONS = {
    **dict.fromkeys(vocabulary("LMPOP SINTERCARD ZDIFF ZINTER ZINTERCARD ZMPOP ZUNION"), 0),
    **dict.fromkeys(SCRIPTS | {"BLMPOP", "BZMPOP"}, 1),
}


def is_harmless(name: str, arguments: Sequence[bytes]) -> bool:
    """Return whether a command certainly uses only the connection's or the server's own state."""
    if name in ADMINISTRATION:
        return _subcommand(arguments) in _HARMLESS_SUBCOMMANDS[name]
    return name in _SESSION_COMMANDS


def may_write(name: str, arguments: Sequence[bytes]) -> bool:
    """Return whether a command may change more than a cache."""
    return name not in READS and (name, _subcommand(arguments)) != ("SCRIPT", "LOAD")


def pure_script(name: str, arguments: Sequence[bytes]) -> bytes:
    """Return the script of a command if it only computes, as Dramatiq's probe of the stack does."""
    script = b""
    if name == "EVAL" and arguments:
        script = arguments[0]
    elif (name, _subcommand(arguments)) == ("SCRIPT", "LOAD"):
        script = arguments[-1]
    return b"" if _REACHES_DATA.search(script) else script


def _subcommand(arguments: Sequence[bytes]) -> str:
    is_word = arguments and _SUBCOMMAND.fullmatch(arguments[0])
    return arguments[0].decode().upper() if is_word else "?"


def describe(name: str, arguments: Sequence[bytes]) -> str:
    """Return a command's name and its masked keys, which are sorted if their order may vary.

    >>> describe("BRPOP", [b"mail", b"jobs:2", b"jobs:1", b"5"])
    'BRPOP jobs:? mail'
    >>> describe("RPOPLPUSH", [b"jobs", b"busy"])
    'RPOPLPUSH jobs busy'
    """
    if name in ADMINISTRATION:
        return f"{name} {_subcommand(arguments)}"
    keys = dict.fromkeys(map(mask_key, _keys(name, arguments)))
    return " ".join([name, *(keys if name in _MOVES.split() else sorted(keys))])


def _keys(name: str, arguments: Sequence[bytes]) -> Sequence[bytes]:
    if name in _KEY_POSITIONS:
        return arguments[_KEY_POSITIONS[name]]
    if name in _KEY_COUNT_POSITIONS:
        position = _KEY_COUNT_POSITIONS[name]
        if len(arguments) <= position:
            return ()
        count, *rest = arguments[position:]
        return rest[: int(count)] if count.isdigit() else ()
    if name in ("XREAD", "XREADGROUP"):
        words = [argument.upper() for argument in arguments]
        if b"STREAMS" not in words:
            return ()
        keys_and_ids = arguments[words.index(b"STREAMS") + 1 :]
        return keys_and_ids[: len(keys_and_ids) // 2]
    is_from_module = "." in name  # as in JSON.SET
    return arguments[:1] if name in KNOWN or is_from_module else ()
