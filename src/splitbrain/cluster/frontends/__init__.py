"""MySQL's and MongoDB's protocols in front of minitikv, over one set of tables.

tables.py        rows, documents and their keys: the format, over one transaction of minitikv
transactions.py  the transactions of one session, and their retries
columns.py       the values that a column accepts; pure
sql/             the supported subset of SQL
mysql_packets.py MySQL's packets; pure
mysql.py         MySQL's protocol: logins, commands, answers
documents.py     MongoDB's queries and updates; pure
document_rows.py documents as rows, and rows as documents; pure
collections.py   MongoDB's commands about documents
messages.py      MongoDB's messages; pure
mql/             an exact subset of MongoDB's query language; pure
mongo_fields.py  the allowlist of MongoDB's commands and their fields; pure
mongo_sessions.py  MongoDB's transactions and retryable writes
mongo.py         MongoDB's protocol: connections, logins, dispatch
placement.py     rows on the stores of their region
scram.py         the logins of MongoDB's drivers; pure
sockets.py       accepting connections, and TLS
released/        the first release's SQL functions, as adapters over ``sql``; for users' programs only
serving.py       what ``splitbrain up`` starts, and where it may listen
"""
