/*
 * Three voters with early commits, fenced retries, and reads and renewals that a follower confirms.
 * docs/internals/consensus.md has the arguments that this checks.
 * The membership is fixed; the simulator covers changes.
 *
 * There are no channels. What a leader has said in its term stays deliverable to every member for ever, which covers
 * loss, delay, duplication and reordering. Only a proposal arrives at most once, as in the transport.
 *
 * Each BUG_ macro removes one rule, and must make an assertion fail.
 */

#define TERMS 3
#define ENTRIES 3
#define NONE 3
/* The member at which the tracked write's client waits. Member 0 leads term 1. */
#define ORIGIN 1

/* A Raft log is a number with three bits per entry: the term, and whether it is the tracked write. */
#define entry(log, index) (((log) >> (3 * ((index) - 1))) & 7)
#define prefix(log, count) ((log) & ((1 << (3 * (count))) - 1))
#define length(log) ((log) == 0 -> 0 : ((log) < 8 -> 1 : ((log) < 64 -> 2 : 3)))
#define extended(log, new) ((log) | ((new) << (3 * length(log))))
/* All members begin with the committed first entry of term 1, which has index 0 here. */
#define term_at(log, index) ((index) == 0 -> 1 : entry(log, index) >> 1)
#define last_term(log) term_at(log, length(log))
#define starts_with(log, other) (prefix(log, length(other)) == (other))
#define is_as_new(a, b) (last_term(a) > last_term(b) || (last_term(a) == last_term(b) && length(a) >= length(b)))
#define writes(log) (((log) & 1) + (((log) >> 3) & 1) + (((log) >> 6) & 1))
#define max(a, b) ((a) > (b) -> (a) : (b))

/* By member. A term and a vote are durable before anything depends on them. */
byte term[3] = 1;
short memory[3], disk[3];
/* The term that a member leads, or 0. */
byte leads[3];

/* By term: the leader's Raft log, commit index and announced sync, and the index that each follower has acknowledged. */
short sent[TERMS + 1];
byte committed[TERMS + 1], announced[TERMS + 1], acknowledged[3 * (TERMS + 1)];
byte leader[TERMS + 1] = NONE;

/* The longest Raft log that any member has applied, and so may have acknowledged to a client. */
short chosen;

/* The fence of the write's current attempt, and the fences of the attempts that may still arrive, as bits. */
byte fence, in_flight;
/* The origin's applied index. No decision depends on that of another member. */
byte applied;

#define newest_leader (leader[3] != NONE -> 3 : (leader[2] != NONE -> 2 : 1))
#define has_committed_in_term(m) (leads[m] > 0 && term_at(memory[m], committed[leads[m]]) == leads[m])
#define can_be_elected(c) (is_as_new(disk[c], disk[(c + 1) % 3]) || is_as_new(disk[c], disk[(c + 2) % 3]))

inline apply(m, index) {
  applied = (m == ORIGIN -> max(applied, index) : applied);
  if
  :: index > length(chosen) -> assert(starts_with(memory[m], chosen)); chosen = prefix(memory[m], index)
  :: else -> assert(prefix(memory[m], index) == prefix(chosen, index))
  fi;
  assert(writes(chosen) <= 1);
  /* Even after a power loss everywhere, no member can win an election without what was applied. */
  assert(!can_be_elected(0) || starts_with(disk[0], chosen));
  assert(!can_be_elected(1) || starts_with(disk[1], chosen));
  assert(!can_be_elected(2) || starts_with(disk[2], chosen))
}

inline sync(m) {
  disk[m] = memory[m];
  if
  :: last_term(disk[m]) == term[m] && leads[leader[term[m]]] == term[m] -> acknowledged[3 * term[m] + m] = length(disk[m])
  :: else
  fi
}

/* Forgetting what can no longer matter keeps the number of states down. */
inline step_down(m) {
  committed[leads[m]] = (term[ORIGIN] > leads[m] -> 0 : committed[leads[m]]);
  acknowledged[3 * leads[m]] = 0; acknowledged[3 * leads[m] + 1] = 0; acknowledged[3 * leads[m] + 2] = 0;
  leads[m] = 0
}

inline adopt(m, t) {
  if
  :: t > term[m] -> term[m] = t; step_down(m)
  :: else
  fi;
  if
  :: term[0] > 1 && term[1] > 1 && term[2] > 1 -> sent[1] = 0; committed[1] = 0; announced[1] = 0
  :: else
  fi;
  if
  :: term[0] > 2 && term[1] > 2 && term[2] > 2 -> sent[2] = 0; committed[2] = 0; announced[2] = 0
  :: else
  fi
}

inline propose(m, is_write) {
  memory[m] = extended(memory[m], 2 * leads[m] + is_write);
  sent[leads[m]] = memory[m]
}

#define elect(c, voter, t) \
  :: d_step { \
    t == newest_leader + 1 && is_as_new(memory[c], memory[voter]) && length(memory[c]) < ENTRIES -> \
    sync(c); sync(voter); adopt(c, t); adopt(voter, t); \
    assert(starts_with(memory[c], chosen)); \
    leads[c] = t; leader[t] = c; propose(c, 0) }

/* Member m receives entry i of the leader of term t. */
#define append(m, t, i) \
  :: d_step { \
    t >= term[m] && leader[t] != NONE && leader[t] != m && i <= length(sent[t]) && \
    prefix(memory[m], i - 1) == prefix(sent[t], i - 1) && entry(memory[m], i) != entry(sent[t], i) -> \
    assert(m != ORIGIN || i > applied); adopt(m, t); memory[m] = prefix(sent[t], i) }

#ifdef BUG_FOLLOWER_UNSYNCED
#define has_synced(m, i) true
#else
#define has_synced(m, i) (prefix(disk[m], i) == prefix(memory[m], i))
#endif
#ifdef BUG_EARLIER_TERM
#define is_of_term(m, i) true
#else
#define is_of_term(m, i) (term_at(memory[m], i) == term[m])
#endif
#define matches(m, i) (i <= length(sent[term[m]]) && prefix(memory[m], i) == prefix(sent[term[m]], i))
#define has_acknowledged(m, t, i) (acknowledged[3 * t + m] >= i)

#define advance(m, i) \
  :: d_step { \
    leads[m] > 0 && i > committed[leads[m]] && i <= length(memory[m]) && term_at(memory[m], i) == leads[m] && \
    has_acknowledged(0, leads[m], i) + has_acknowledged(1, leads[m], i) + has_acknowledged(2, leads[m], i) >= 2 -> \
    committed[leads[m]] = i; apply(m, i) } \
  :: d_step { \
    m == ORIGIN && leads[m] == 0 && i > applied && i <= committed[term[m]] && matches(m, i) && \
    prefix(disk[m], i) == prefix(memory[m], i) -> apply(m, i) } \
  /* The early commit. */ \
  :: d_step { \
    leads[m] == 0 && leader[term[m]] != m && i <= announced[term[m]] && matches(m, i) && \
    is_of_term(m, i) && has_synced(m, i) -> apply(m, i) }

#ifdef BUG_LEADER_UNSYNCED
#define announceable(m) length(memory[m])
#else
#define announceable(m) acknowledged[3 * leads[m] + m]
#endif
#ifdef BUG_UNFENCED
#define accepts(m, t) (leads[m] > 0)
#else
#define accepts(m, t) (leads[m] == t)
#endif
#ifdef BUG_READ_IGNORES_EARLY
#define index_for_reads(m) committed[leads[m]]
#else
#define index_for_reads(m) max(committed[leads[m]], announced[leads[m]])
#endif
#ifdef BUG_LATE_RESPONSE
#define still_in_term(m, t) true
#else
#define still_in_term(m, t) (term[m] <= t)
#endif

#define arrive(m, t) \
  :: d_step { \
    (in_flight & (1 << t)) && accepts(m, t) && length(memory[m]) < ENTRIES -> in_flight = in_flight & ~(1 << t); propose(m, 1) }

#define appends(m, t) append(m, t, 1) append(m, t, 2) append(m, t, 3) arrive(m, t)
#define elections(c, t) elect(c, (c + 1) % 3, t) elect(c, (c + 2) % 3, t)

#define member(m) \
  elections(m, 2) elections(m, 3) \
  appends(m, 1) appends(m, 2) appends(m, 3) \
  advance(m, 1) advance(m, 2) advance(m, 3) \
  /* A heartbeat of a later term. */ \
  :: d_step { term[m] < 2 && newest_leader >= 2 -> adopt(m, 2) } \
  :: d_step { term[m] < 3 && newest_leader == 3 -> adopt(m, 3) } \
  :: d_step { disk[m] != memory[m] -> sync(m) } \
  /* A power loss. The origin's client then waits on, which only adds behaviours. */ \
  :: d_step { disk[m] != memory[m] || leads[m] > 0 -> \
    applied = (m == ORIGIN && prefix(disk[m], applied) != prefix(memory[m], applied) -> 0 : applied); \
    memory[m] = disk[m]; step_down(m) } \
  /* The product also waits for the first commit of the term, which safety does not need. */ \
  :: d_step { leads[m] > 0 && announceable(m) > announced[leads[m]] -> announced[leads[m]] = announceable(m) } \
  /* \
   * A read or a renewal that the leader serves now, and that another member confirms now or later: the follower that \
   * asked, or one that gets a heartbeat. No later leader may exist, because it would not know of the renewal. \
   */ \
  :: d_step { \
    has_committed_in_term(m) && (still_in_term((m + 1) % 3, leads[m]) || still_in_term((m + 2) % 3, leads[m])) -> \
    assert(leads[m] == newest_leader); assert(index_for_reads(m) >= length(chosen)) }

active proctype cluster() {
  d_step { leads[0] = 1; leader[1] = 0 };
end:
  do
  member(0)
  member(1)
  member(2)
  /* Another client's write. */
  :: d_step { leads[0] == 1 && memory[0] == 0 -> propose(0, 0) }
  /* The first attempt, or a retry once the origin has applied an entry of a later term, but not the write. */
  :: d_step {
    term_at(memory[ORIGIN], applied) > fence && writes(prefix(memory[ORIGIN], applied)) == 0 ->
    fence = term[ORIGIN]; in_flight = in_flight | (1 << fence)
  }
  od
}
