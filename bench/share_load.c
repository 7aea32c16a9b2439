/* Share consumers of partition 0 in a closed loop: each ShareFetch accepts what the one before it has acquired.
 *
 *   share_load --port P --topic-id HEX --group G --records N [--host 127.0.0.1] [--connections 10] [--at-once 500]
 *              [--max-bytes 1048576] [--seconds 5]
 *
 * The group must have a start offset. It ends after N records or the time, and fails on any error or second delivery.
 * Prints one JSON object: the records, their rate, and the requests.
 */
#define _GNU_SOURCE
#include "wire.h"
#include <sys/epoll.h>

enum { RESPONSE_ROOM = 4 << 20, SHARE_FETCH = 78, ACCEPT = 1, RANGE_SIZE = 19 };

typedef struct {
    int fd;
    int32_t epoch;
    char member[32];
    size_t got;
    uint8_t *response;
    const uint8_t *ranges; /* the acquired records in the last response */
    uint64_t range_count;
} Consumer;

static const char *group;
static uint8_t topic_id[16];
static int at_once, max_bytes;

static void fetch(Consumer *c) {
    static Buffer b;
    b.size = 0;
    put_header(&b, SHARE_FETCH, 2);
    put_compact(&b, group);
    put_compact(&b, c->member);
    put_int(&b, c->epoch++, 4);
    put_int(&b, 500, 4);     /* wait */
    put_int(&b, 1, 4);       /* min bytes */
    put_int(&b, max_bytes, 4);
    put_int(&b, at_once, 4);
    put_int(&b, at_once, 4);
    put_int(&b, 0, 2); /* whole batches; no renewal */
    put_uvarint(&b, 2);
    put(&b, topic_id, sizeof topic_id);
    put_uvarint(&b, 2);
    put_int(&b, 0, 4);
    put_uvarint(&b, c->range_count + 1);
    for (uint64_t i = 0; i < c->range_count; i++) {
        put(&b, c->ranges + i * RANGE_SIZE, 16);
        put_uvarint(&b, 2);
        put_int(&b, ACCEPT, 1);
        put_uvarint(&b, 0);
    }
    put_int(&b, 0, 2);  /* tags of the partition and the topic */
    put_uvarint(&b, 1); /* nothing to forget */
    put_uvarint(&b, 0);
    patch_int(b.at, (int64_t)(b.size - 4), 4);
    c->got = c->range_count = 0;
    if (send(c->fd, b.at, b.size, MSG_NOSIGNAL) != (ssize_t)b.size) die("send");
}

static void skip_bytes(const uint8_t **at) {
    uint64_t size = get_uvarint(at);
    if (size) *at += size - 1;
}

static void check_error(const uint8_t **at) {
    if (get_int(*at, 2)) {
        fprintf(stderr, "error %d in a ShareFetch response\n", (int)get_int(*at, 2));
        exit(2);
    }
    *at += 2;
    skip_bytes(at);
}

/* The number of records that the response has acquired. */
static long parse(Consumer *c) {
    const uint8_t *at = c->response + 4 + 4 + 1 + 4; /* size, correlation id, tags, throttle time */
    check_error(&at);
    at += 4; /* lock duration */
    if (get_uvarint(&at) < 2) return 0;
    at += 16 + 1 + 4; /* topic id, one partition, its index */
    check_error(&at);
    check_error(&at); /* of the acknowledgements */
    at += 9;          /* current leader */
    skip_bytes(&at);
    c->range_count = get_uvarint(&at) - 1;
    c->ranges = at;
    long records = 0;
    for (uint64_t i = 0; i < c->range_count; i++, at += RANGE_SIZE) {
        if (get_int(at + 16, 2) != 1) die("a record was delivered twice");
        records += get_int(at + 8, 8) - get_int(at, 8) + 1;
    }
    return records;
}

int main(int argc, char **argv) {
    const char *host = option(argc, argv, "host", "127.0.0.1"), *hex = option(argc, argv, "topic-id", NULL);
    int port = atoi(option(argc, argv, "port", NULL));
    int connections = atoi(option(argc, argv, "connections", "10"));
    long wanted = atol(option(argc, argv, "records", NULL)), records = 0, requests = 0;
    group = option(argc, argv, "group", NULL);
    at_once = atoi(option(argc, argv, "at-once", "500"));
    max_bytes = atoi(option(argc, argv, "max-bytes", "1048576"));
    for (int i = 0; i < 16; i++)
        if (sscanf(hex + 2 * i, "%2hhx", &topic_id[i]) != 1) die("--topic-id");

    Consumer *all = calloc((size_t)connections, sizeof *all);
    int poll = epoll_create1(EPOLL_CLOEXEC);
    for (int i = 0; i < connections; i++) {
        snprintf(all[i].member, sizeof all[i].member, "member-%d", i);
        all[i].response = malloc(RESPONSE_ROOM);
        all[i].fd = connect_to(host, port);
        struct epoll_event want = {.events = EPOLLIN, .data.ptr = &all[i]};
        if (epoll_ctl(poll, EPOLL_CTL_ADD, all[i].fd, &want) != 0) die("epoll_ctl");
    }
    uint64_t start = now_ns(), last = start;
    for (int i = 0; i < connections; i++) fetch(&all[i]);
    uint64_t stop = start + (uint64_t)(atof(option(argc, argv, "seconds", "5")) * 1e9);
    while (records < wanted && last < stop) {
        struct epoll_event events[64];
        int ready = epoll_wait(poll, events, 64, 1000);
        if (now_ns() - last > 20000000000u) die("no record for 20 s");
        for (int i = 0; i < ready; i++) {
            Consumer *c = events[i].data.ptr;
            ssize_t n = recv(c->fd, c->response + c->got, RESPONSE_ROOM - c->got, 0);
            if (n <= 0) die("recv");
            c->got += (size_t)n;
            if (c->got < 4 || c->got < 4 + (size_t)get_int(c->response, 4)) continue;
            long acquired = parse(c);
            if (acquired) last = now_ns();
            records += acquired;
            requests++;
            fetch(c);
        }
    }
    printf("{\"records\": %ld, \"rate\": %.1f, \"requests\": %ld}\n", records,
           (double)records * 1e9 / (double)(last - start), requests);
    return 0;
}
