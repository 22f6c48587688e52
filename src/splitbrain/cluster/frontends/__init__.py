"""MySQL's and MongoDB's protocols in front of minitikv, over one set of tables.

Each module imports only those below it::

    serving         what ``splitbrain up`` starts, and where it may listen
    mysql           MySQL's protocol: logins, commands and responses
    mysql_packets   MySQL's packets; pure
    mongo           MongoDB's protocol: connections, logins and dispatch
    mongo_sessions  MongoDB's transactions and retryable writes
    collections     MongoDB's commands about documents
    mongo_fields    the allowlist of MongoDB's commands and their fields; pure
    documents       queries on documents in memory, and documents as rows; pure
    messages        MongoDB's messages and its login; pure
    sql, mql        the supported subsets of SQL and of MongoDB's query language
    tables          the stored format of rows and documents, and the transactions of a session
    sockets         accepting connections, and TLS
"""
