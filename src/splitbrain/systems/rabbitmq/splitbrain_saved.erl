%% Saves and restores the state of a single broker. This module runs inside the broker.
%%
%% AMQP cannot list objects, or put a message into one queue with its original exchange and routing
%% key. The broker's own functions can, and they pass messages on without converting them.
-module(splitbrain_saved).
-export([run/2]).

-define(USER, <<"splitbrain">>).
-define(TIMEOUT, 60000).
%% Reading a quorum queue without changing it takes quadratic time.
-define(MAX_PEEKED, 1000).
-define(AUTH, rabbit_auth_backend_internal).
%% An object can depend only on those of an earlier kind.
-define(KINDS, [vhost, user, permission, topic_permission, global, parameter, exchange, queue, binding]).

%% Returns "ok", or a line that begins with "unsupported" or "failed".
run(Action, File) ->
    {_, Monitor} = spawn_monitor(fun() -> exit({done, attempt(Action, File)}) end),
    receive
        {'DOWN', Monitor, _, _, {done, Text}} -> Text;
        {'DOWN', Monitor, _, _, Reason} -> failure(Reason)
    end.

attempt(Action, File) ->
    try
        case Action of
            save -> ok = file:write_file(File, term_to_binary(save()));
            restore -> {ok, Saved} = file:read_file(File), restore(binary_to_term(Saved))
        end,
        "ok"
    catch
        throw:{unsupported, Why} -> "unsupported " ++ Why;
        throw:{failed, Why} -> "failed " ++ Why;
        _:Reason:Stack -> failure({Reason, lists:sublist(Stack, 2)})
    end.

failure(Reason) ->
    lists:flatten(io_lib:format("failed ~0P", [Reason, 40])).

save() ->
    await_recovery(),
    require(rabbit_plugins:active() =:= [], "plugins can have state of their own"),
    end_connections(),
    await(fun() -> lists:all(fun is_settled/1, rabbit_amqqueue:list()) end),
    require(lists:all(fun keeps_type/1, rabbit_amqqueue:list()), "a default queue type has changed"),
    {objects(), read_messages()}.

restore({Objects, Messages}) ->
    await_recovery(),
    end_connections(),
    %% A queue that looks unchanged may have messages on their way, so each one is recreated.
    await_no_queues(fun delete_queues/0, "these queues could not be deleted"),
    [[remove(Kind, Each) || Each <- list(Kind) -- Saved] || {Kind, Saved} <- lists:reverse(Objects)],
    [add_all(Kind, Saved -- list(Kind)) || {Kind, Saved} <- Objects],
    case {objects() -- Objects, rabbit_plugins:active()} of
        {[], []} -> ok;
        {[], Plugins} -> error({cannot_disable_plugins, Plugins});
        {[{Different, _} | _], _} -> error({differs_from_the_saved_state, Different})
    end,
    fill_all(Messages).

%% --- connections ---------------------------------------------------------------------------------

%% After a restart, a stream is missing from the list of queues until it has a leader again.
await_recovery() ->
    await(fun() -> rabbit:is_running() andalso not rabbit:is_booting() end),
    Down = fun() -> lists:flatmap(fun rabbit_amqqueue:list_down/1, rabbit_vhost:list_names()) end,
    await_no_queues(Down, "these queues have not recovered from the broker's restart").

await_no_queues(List, Problem) ->
    try
        await(fun() -> List() =:= [] end)
    catch
        error:{timeout, _} ->
            Names = lists:sort(lists:map(fun describe_queue/1, List())),
            throw({failed, lists:flatten([Problem, ": ", lists:join(", ", Names)])})
    end.

%% The text is percent-encoded, because erl_call prints only ASCII correctly.
describe_queue(Queue) ->
    {resource, Host, _, Name} = amqqueue:get_name(Queue),
    Text = <<"'", Name/binary, "' in ", Host/binary>>,
    lists:flatten([io_lib:format("%~2.16.0B", [Byte]) || <<Byte>> <= Text]).

end_connections() ->
    in_parallel(fun end_connection/1, rabbit_networking:local_connections()),
    await(fun() -> rabbit_channel:list_local() =:= [] end).

end_connection(Pid) ->
    Monitor = monitor(process, Pid),
    _ = (catch rabbit_networking:close_connection(Pid, "splitbrain resets the broker")),
    Pid ! terminate_connection,  % or else it waits for the client's response
    receive {'DOWN', Monitor, _, _, _} -> ok after ?TIMEOUT -> error(connection_stays_open) end.

%% Whether a queue outlives the connections that have just ended.
is_settled(Queue) ->
    case amqqueue:get_type(Queue) of
        rabbit_classic_queue ->
            release(Queue),
            is_process_alive(amqqueue:get_pid(Queue))
                andalso not is_pid(amqqueue:get_exclusive_owner(Queue));
        _ ->
            true
    end.

%% Waits until a classic queue has handled all earlier requests, and returns what this process took.
release(Queue) ->
    _ = rabbit_amqqueue:notify_down_all([amqqueue:get_pid(Queue)], self()).

%% --- objects -------------------------------------------------------------------------------------

objects() ->
    [{Kind, lists:sort(list(Kind))} || Kind <- ?KINDS].

list(vhost) ->
    [{vhost:get_name(Each), vhost:get_metadata(Each)} || Each <- rabbit_vhost:all()];
list(user) ->
    [user(Name) || [Name] <- values([user], ?AUTH:list_users())];
list(permission) ->
    values([user, vhost, configure, write, read], ?AUTH:list_permissions());
list(topic_permission) ->
    values([user, vhost, exchange, write, read], ?AUTH:list_topic_permissions());
list(global) ->
    values([name, value], rabbit_runtime_parameters:list_global());
list(parameter) ->
    Policies = rabbit_runtime_parameters:list_component(<<"policy">>),
    values([vhost, component, name, value], rabbit_runtime_parameters:list() ++ Policies);
list(exchange) ->
    Keys = [name, type, durable, auto_delete, internal, arguments],
    values(Keys, [rabbit_exchange:info(Each, Keys) || Each <- rabbit_exchange:list()]);
list(queue) ->
    [{amqqueue:get_name(Each), amqqueue:get_type(Each), amqqueue:is_durable(Each),
      amqqueue:is_auto_delete(Each), amqqueue:get_arguments(Each)}
     || Each <- rabbit_amqqueue:list()];
list(binding) ->
    [Each || Host <- rabbit_vhost:list_names(),
             {binding, {resource, _, _, Source}, _, _, _} = Each <- rabbit_binding:list(Host),
             Source =/= <<>>].

%% Whether a queue would get the same type if it were declared now.
keeps_type(Queue) ->
    {resource, Host, _, _} = amqqueue:get_name(Queue),
    {_, Metadata} = lists:keyfind(Host, 1, list(vhost)),
    Default = maps:get(default_queue_type, Metadata, undefined),
    IsClassic = amqqueue:get_type(Queue) =:= rabbit_classic_queue,
    lists:keymember(<<"x-queue-type">>, 1, amqqueue:get_arguments(Queue))
        orelse IsClassic andalso lists:member(Default, [undefined, <<"undefined">>, <<"classic">>]).

values(Keys, Rows) ->
    [[proplists:get_value(Key, Row) || Key <- Keys] || Row <- Rows].

user(Name) ->
    {ok, User} = ?AUTH:lookup_user(Name),
    {Name, internal_user:get_password_hash(User), internal_user:get_hashing_algorithm(User),
     internal_user:get_tags(User), internal_user:get_limits(User)}.

remove(vhost, {Name, _}) ->
    case erlang:function_exported(rabbit_vhost, delete_ignoring_protection, 2) of
        true -> rabbit_vhost:delete_ignoring_protection(Name, ?USER);
        false -> rabbit_vhost:delete(Name, ?USER)
    end;
remove(user, {Name, _, _, _, _}) ->
    ?AUTH:delete_user(Name, ?USER);
remove(permission, [User, Host | _]) ->
    ?AUTH:clear_permissions(User, Host, ?USER);
remove(topic_permission, [User, Host, Exchange | _]) ->
    ?AUTH:clear_topic_permissions(User, Host, Exchange, ?USER);
remove(global, [Name, _]) ->
    rabbit_runtime_parameters:clear_global(Name, ?USER);
remove(parameter, [Host, Component, Name, _]) ->
    rabbit_runtime_parameters:clear_any(Host, Component, Name, ?USER);
remove(exchange, [Name | _]) ->
    rabbit_exchange:delete(Name, false, ?USER);
remove(binding, Binding) ->
    case erlang:function_exported(rabbit_binding, remove, 2) of
        true -> rabbit_binding:remove(Binding, ?USER);
        false -> rabbit_binding:remove(Binding, fun(_, _) -> ok end, ?USER)
    end.

%% Returns the queues that remain.
delete_queues() ->
    in_parallel(fun delete_queue/1, rabbit_amqqueue:list()),
    rabbit_amqqueue:list().

%% This can fail if the queue is deleting itself.
delete_queue(Queue) ->
    catch rabbit_amqqueue:delete(Queue, false, false, ?USER).

add_all(Kind, Objects) when Kind =:= queue; Kind =:= binding ->
    in_parallel(fun(Each) -> add(Kind, Each) end, Objects);
add_all(Kind, Objects) ->
    [add(Kind, Each) || Each <- Objects].

add(vhost, {Name, Metadata}) ->
    case erlang:function_exported(rabbit_vhost, add, 3) of
        true ->
            rabbit_vhost:add(Name, Metadata, ?USER);
        false ->
            Tags = maps:get(tags, Metadata, []),
            rabbit_vhost:add(Name, maps:get(description, Metadata, <<>>), Tags, ?USER)
    end;
add(user, {Name, Hash, Algorithm, Tags, Limits}) ->
    ?AUTH:add_user_sans_validation(Name, <<"replaced below">>, ?USER),
    ?AUTH:change_password_hash(Name, Hash, Algorithm),
    ?AUTH:set_tags(Name, Tags, ?USER),
    ?AUTH:set_user_limits(Name, Limits, ?USER);
add(permission, [User, Host, Configure, Write, Read]) ->
    ?AUTH:set_permissions(User, Host, Configure, Write, Read, ?USER);
add(topic_permission, [User, Host, Exchange, Write, Read]) ->
    ?AUTH:set_topic_permissions(User, Host, Exchange, Write, Read, ?USER);
add(global, [Name, Value]) ->
    rabbit_runtime_parameters:set_global(Name, Value, ?USER);
add(parameter, [Host, Component, Name, Value]) ->
    rabbit_runtime_parameters:set_any(Host, Component, Name, Value, none);
add(exchange, [Name, Type, Durable, AutoDelete, Internal, Arguments]) ->
    rabbit_exchange:declare(Name, Type, Durable, AutoDelete, Internal, Arguments, ?USER);
add(queue, {Name, _, Durable, AutoDelete, Arguments}) ->
    {new, _} = rabbit_amqqueue:declare(Name, Durable, AutoDelete, Arguments, none, ?USER);
add(binding, Binding) ->
    ok = rabbit_binding:add(Binding, ?USER).

%% --- messages ------------------------------------------------------------------------------------

%% Returns the messages of each queue. Classic queues can be read only by emptying them.
read_messages() ->
    Queues = rabbit_amqqueue:list(),
    {Classic, Others} =
        lists:partition(fun(Each) -> amqqueue:get_type(Each) =:= rabbit_classic_queue end, Queues),
    read_messages(Classic, Others, peek_all(Others), #{}).

%% A message that expires can move to another queue, so this reads until nothing has changed.
read_messages(Classic, Others, Peeked, Earlier) ->
    Taken = lists:foldl(fun take_into/2, Earlier, Classic),
    try peek_all(Others) of
        Peeked when Taken =:= Earlier ->
            fill_all(Taken),
            maps:merge(Peeked, Taken);
        Changed ->
            read_messages(Classic, Others, Changed, Taken)
    catch
        Class:Reason:Stack ->
            fill_all(Taken),
            erlang:raise(Class, Reason, Stack)
    end.

take_into(Queue, Taken) ->
    Name = amqqueue:get_name(Queue),
    case take(Queue, true) of
        [] -> Taken;
        Messages -> Taken#{Name => maps:get(Name, Taken, []) ++ Messages}
    end.

take(Queue, Removes) ->
    case rabbit_amqqueue:basic_get(Queue, Removes, undefined, ?USER, rabbit_queue_type:init()) of
        {ok, _, {_, _, _, IsRedelivered, Message}, _} ->
            [{IsRedelivered, Message} | take(Queue, Removes)];
        {empty, _} ->
            []
    end.

peek_all(Queues) ->
    Read = fun(Each) -> {amqqueue:get_name(Each), peek(amqqueue:get_type(Each), Each)} end,
    maps:from_list([Each || {_, [_ | _]} = Each <- lists:map(Read, Queues)]).

peek(rabbit_quorum_queue, Queue) ->
    Server = amqqueue:get_pid(Queue),
    {ok, _, _} = ra:process_command(Server, {nodeup, node()}, ?TIMEOUT),  % commits earlier commands
    {ok, {_, Overview}, _} = ra:local_query(Server, fun rabbit_fifo:overview/1, ?TIMEOUT),
    #{num_messages := Count} = Overview,
    require(maps:get(num_discarded, Overview, 0) =:= 0, "a dead letter is on its way"),
    require(Count =< ?MAX_PEEKED, "a quorum queue has too many messages"),
    Messages = [peek_position(Server, Position) || Position <- lists:seq(1, Count)],
    Priorities = [mc:priority(Each) || Each <- Messages, element(1, Each) =:= mc],
    require(length(lists:usort(Priorities)) < 2, "the order depends on earlier deliveries"),
    Messages;
peek(rabbit_stream_queue, Queue) ->
    {ok, Reader} = osiris:init_reader(amqqueue:get_pid(Queue), first, {{?MODULE, make_ref()}, []}),
    {Offsets, Messages} = lists:unzip(read_stream(Reader)),
    require(Offsets =:= lists:seq(0, length(Offsets) - 1), "a stream does not begin at offset 0"),
    IsPlain = fun(Each) -> binary:match(Each, <<"x-stream-filter-value">>) =:= nomatch end,
    require(lists:all(IsPlain, Messages), "a stream has filters"),
    Messages;
peek(_, _) ->
    require(false, "a queue has an unknown type").

peek_position(Server, Position) ->
    case ra:aux_command(Server, {peek, Position}) of
        {ok, {Header, Message}} when not is_map(Header) -> Message;
        _ -> require(false, "a quorum queue has counted the deliveries of a message")
    end.

read_stream(Reader) ->
    case osiris_log:read_chunk_parsed(Reader) of
        {end_of_stream, Last} -> osiris_log:close(Last), [];
        {Records, Next} when is_list(Records) -> Records ++ read_stream(Next)
    end.

fill_all(Messages) ->
    in_parallel(fun fill/1, maps:to_list(Messages)).

fill({Name, Messages}) ->
    {ok, Queue} = rabbit_amqqueue:lookup(Name),
    fill(amqqueue:get_type(Queue), Queue, Messages).

fill(rabbit_classic_queue, Queue, Messages) ->
    [deliver(Queue, Each) || {true, Each} <- Messages],
    _ = take(Queue, false),
    release(Queue),  % marks those messages as redelivered
    [deliver(Queue, Each) || {false, Each} <- Messages],
    release(Queue);
fill(rabbit_quorum_queue, Queue, Messages) ->
    Server = amqqueue:get_pid(Queue),
    Commands = [rabbit_fifo:make_enqueue(undefined, undefined, Each) || Each <- Messages],
    [ra:pipeline_command(Server, Each, no_correlation, normal) || Each <- lists:droplast(Commands)],
    {ok, _, _} = ra:process_command(Server, lists:last(Commands), ?TIMEOUT);
fill(rabbit_stream_queue, Queue, Messages) ->
    Count = length(Messages),
    [osiris:write(amqqueue:get_pid(Queue), undefined, Number, Each)
     || {Number, Each} <- lists:zip(lists:seq(1, Count), Messages)],
    await_written(Count).

deliver(Queue, Message) when element(1, Message) =:= mc ->  % since 3.13
    {ok, _, _} = rabbit_queue_type:deliver([Queue], Message, #{}, stateless);
deliver(Queue, Message) ->
    Delivery = rabbit_basic:delivery(false, false, Message, undefined),
    {ok, _, _} = rabbit_queue_type:deliver([Queue], Delivery, stateless).

await_written(Last) ->
    receive
        {'$gen_cast', {queue_event, _, {osiris_written, _, _, Numbers}}} ->
            lists:member(Last, Numbers) orelse await_written(Last)
    after ?TIMEOUT -> error(stream_does_not_confirm)
    end.

%% --- control flow --------------------------------------------------------------------------------

require(true, _) -> ok;
require(false, Why) -> throw({unsupported, Why}).

await(Condition) ->
    await(Condition, erlang:monotonic_time(millisecond) + ?TIMEOUT).

await(Condition, Deadline) ->
    case {Condition(), erlang:monotonic_time(millisecond) < Deadline} of
        {true, _} -> ok;
        {false, true} -> timer:sleep(5), await(Condition, Deadline);
        {false, false} -> error({timeout, Condition})
    end.

in_parallel(Function, Items) ->
    Started = [spawn_monitor(fun() -> Function(Each) end) || Each <- Items],
    Reasons = [receive {'DOWN', Monitor, _, _, Why} -> Why end || {_, Monitor} <- Started],
    [error(Why) || Why <- Reasons, Why =/= normal].
