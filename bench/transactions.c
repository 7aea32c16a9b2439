/* Transactions in a closed loop: each connection has a transactional id, writes its batches, commits, and goes on.
 *
 *   transactions --port P --topic T [--host 127.0.0.1] [--partitions 1] [--connections 10] [--records 100] [--size 100]
 *                [--seconds 5] [--transactions 0] [--width 1]
 *
 * A transaction writes one batch of `--records` to each of `--width` partitions, in one request.
 * It speaks the protocol of KIP-890: Produce 12 brings the partition into the transaction, EndTxn 5 gives the next epoch.
 * `--transactions` ends after so many instead of after a time. What the broker wants to have again is sent again at once.
 * Prints one JSON object: transactions, their rate, and the time from the first byte of one to the answer to its end.
 */
#define _GNU_SOURCE
#include "wire.h"

#include <sys/epoll.h>

enum { WIDTH_MAX = 100 }; /* the response must fit into ANSWER_ROOM */
enum { ANSWER_ROOM = 4096, PRODUCE = 0, INIT_PRODUCER_ID = 22, END_TRANSACTION = 26, PRODUCER_AT = 43, TRANSACTIONAL = 0x10 };

typedef struct {
    int fd;
    int asked; /* the key of the request that is on its way */
    int32_t correlation_id;
    int64_t producer_id;
    int epoch;
    uint64_t begun_ns;
    char name[128];
    Buffer frame; /* the Produce request; its batches start at `batches` */
    size_t batches[WIDTH_MAX], batch_size;
    int width;
    size_t got;
    uint8_t answer[ANSWER_ROOM];
} Producer;

static void put_records(Buffer *b, int count, size_t size) {
    size_t start = b->size;
    put_int(b, 0, 8);
    put_int(b, 0, 4);  /* length, patched below */
    put_int(b, -1, 4); /* leader epoch */
    put_int(b, 2, 1);
    put_int(b, 0, 4); /* crc: patched with the producer's id */
    put_int(b, TRANSACTIONAL, 2);
    put_int(b, count - 1, 4);
    put_int(b, wall_ms(), 8);
    put_int(b, wall_ms(), 8);
    put(b, NULL, 14); /* producer id, epoch, sequence: patched for each transaction */
    put_int(b, count, 4);
    for (int i = 0; i < count; i++) {
        Buffer record = {0};
        put_int(&record, 0, 1);
        put_varint(&record, 0);
        put_varint(&record, i);
        put_varint(&record, -1);
        put_varint(&record, (int64_t)size);
        put(&record, NULL, size);
        put_varint(&record, 0);
        put_varint(b, (int64_t)record.size);
        put(b, record.at, record.size);
        free(record.at);
    }
    patch_int(b->at + start + 8, (int64_t)(b->size - start - 12), 4);
}

static void make_frame(Producer *p, const char *topic, int first, int partitions, int records, size_t size) {
    Buffer batch = {0}, *b = &p->frame;
    put_records(&batch, records, size);
    put_header(b, PRODUCE, 12);
    put_compact(b, p->name);
    put_int(b, -1, 2); /* acks */
    put_int(b, 30000, 4);
    put_uvarint(b, 2);
    put_compact(b, topic);
    put_uvarint(b, (uint64_t)p->width + 1);
    p->batch_size = batch.size;
    for (int i = 0; i < p->width; i++) {
        put_int(b, (first + i) % partitions, 4);
        put_uvarint(b, batch.size + 1);
        p->batches[i] = b->size;
        put(b, batch.at, batch.size);
        put_uvarint(b, 0);
    }
    put_uvarint(b, 0);
    put_uvarint(b, 0);
    free(batch.at);
}

static void ask(Producer *p, Buffer *frame, int key) {
    patch_int(frame->at, (int64_t)(frame->size - 4), 4);
    patch_int(frame->at + 8, ++p->correlation_id, 4);
    p->asked = key;
    p->got = 0;
    for (size_t done = 0; done < frame->size;) {
        ssize_t n = send(p->fd, frame->at + done, frame->size - done, MSG_NOSIGNAL);
        if (n < 0) die("send");
        done += (size_t)n;
    }
}

static void init(Producer *p) {
    Buffer b = {0};
    put_header(&b, INIT_PRODUCER_ID, 4);
    put_compact(&b, p->name);
    put_int(&b, 60000, 4);
    put_int(&b, -1, 8);
    put_int(&b, -1, 2);
    put_uvarint(&b, 0);
    ask(p, &b, INIT_PRODUCER_ID);
    free(b.at);
}

static void begin(Producer *p) {
    uint8_t *batch = p->frame.at + p->batches[0];
    patch_int(batch + PRODUCER_AT, p->producer_id, 8);
    patch_int(batch + PRODUCER_AT + 8, p->epoch, 2);
    patch_int(batch + PRODUCER_AT + 10, 0, 4); /* each epoch begins at sequence 0 */
    patch_int(batch + 17, crc32c(batch + 21, p->batch_size - 21), 4);
    for (int i = 1; i < p->width; i++) memcpy(p->frame.at + p->batches[i], batch, p->batch_size);
    p->begun_ns = now_ns();
    ask(p, &p->frame, PRODUCE);
}

static void end(Producer *p) {
    Buffer b = {0};
    put_header(&b, END_TRANSACTION, 5);
    put_compact(&b, p->name);
    put_int(&b, p->producer_id, 8);
    put_int(&b, p->epoch, 2);
    put_int(&b, 1, 1);
    put_uvarint(&b, 0);
    ask(p, &b, END_TRANSACTION);
    free(b.at);
}

/* Whether a whole answer stands in p->answer. */
static int take(Producer *p) {
    ssize_t n = recv(p->fd, p->answer + p->got, ANSWER_ROOM - p->got, MSG_DONTWAIT);
    if (n == 0) {
        errno = 0;
        die("the broker closed a connection");
    }
    if (n < 0) {
        if (errno == EAGAIN) return 0;
        die("recv");
    }
    p->got += (size_t)n;
    return p->got >= 4 && p->got >= 4 + (size_t)get_int(p->answer, 4);
}

/* Not yet, or not now: 14 and 16 while a coordinator loads, 19 and 51 while the last transaction is completed. */
static int passes(int error) { return error == 14 || error == 15 || error == 16 || error == 19 || error == 51; }

/* Goes on with what was answered. 1: a transaction is over, and the next one begun; -1: asked again. */
static int go_on(Producer *p) {
    const uint8_t *body = p->answer + 4 + 4 + 1 + 4; /* size, correlation id, tags, throttle time */
    int error = p->asked == PRODUCE ? produce_error(9, p->answer + 4, p->width) : (int)get_int(body, 2);
    if (error && !passes(error)) {
        fprintf(stderr, "error %d in an answer to request %d\n", error, p->asked);
        exit(2);
    }
    if (p->asked == PRODUCE && !error) {
        end(p);
        return 0;
    }
    if (!error) {
        p->producer_id = get_int(body + 2, 8);
        p->epoch = (int)get_int(body + 10, 2);
    }
    int over = p->asked == END_TRANSACTION && !error;
    if (error && p->asked == PRODUCE) ask(p, &p->frame, PRODUCE);
    else if (error && p->asked == END_TRANSACTION) end(p);
    else if (error) init(p);
    return over ? 1 : error ? -1 : 0;
}

int main(int argc, char **argv) {
    const char *host = option(argc, argv, "host", "127.0.0.1");
    int port = atoi(option(argc, argv, "port", NULL));
    const char *topic = option(argc, argv, "topic", NULL);
    int partitions = atoi(option(argc, argv, "partitions", "1"));
    int connections = atoi(option(argc, argv, "connections", "10"));
    int records = atoi(option(argc, argv, "records", "100"));
    size_t size = (size_t)atol(option(argc, argv, "size", "100"));
    double seconds = atof(option(argc, argv, "seconds", "5"));
    size_t wanted = (size_t)atol(option(argc, argv, "transactions", "0"));
    int width = atoi(option(argc, argv, "width", "1"));
    if (width < 1 || width > partitions || width > WIDTH_MAX) die("--width must be from 1 to --partitions, and at most 100");

    Producer *all = calloc((size_t)connections, sizeof *all);
    int poll = epoll_create1(EPOLL_CLOEXEC);
    for (int i = 0; i < connections; i++) {
        Producer *p = &all[i];
        snprintf(p->name, sizeof p->name, "%.100s-%d", topic, i);
        p->width = width;
        make_frame(p, topic, i, partitions, records, size);
        p->fd = connect_to(host, port);
        struct epoll_event want = {.events = EPOLLIN, .data.ptr = p};
        if (epoll_ctl(poll, EPOLL_CTL_ADD, p->fd, &want) != 0) die("epoll_ctl");
        init(p);
        do {
            while (!take(p)) usleep(1000);
        } while (go_on(p) < 0);
    }

    Latencies latencies = {0};
    long again = 0;
    uint64_t start = now_ns(), last = start, stop = start + (uint64_t)(seconds * 1e9);
    double cpu = cpu_seconds();
    struct epoll_event events[64];
    size_t begun = 0;
    for (; begun < (size_t)connections && (!wanted || begun < wanted); begun++) begin(&all[begun]);
    while (wanted ? latencies.count < wanted : last < stop) {
        int ready = epoll_wait(poll, events, 64, 10000);
        if (ready == 0) {
            errno = 0;
            die("no answer for 10 s");
        }
        for (int i = 0; i < ready; i++) {
            Producer *p = events[i].data.ptr;
            if (!take(p)) continue;
            int outcome = go_on(p);
            last = now_ns();
            again += outcome < 0;
            if (outcome != 1) continue;
            note(&latencies, last - p->begun_ns);
            if (wanted && begun == wanted) continue;
            begin(p);
            begun++;
        }
    }
    double elapsed = (double)(last - start) / 1e9;
    printf("{\"transactions\": %zu, \"seconds\": %.3f, \"rate\": %.1f, ", latencies.count, elapsed,
           (double)latencies.count / elapsed);
    print_latencies(&latencies);
    printf(", \"again\": %ld, \"client_cpu_seconds\": %.3f}\n", again, cpu_seconds() - cpu);
    return 0;
}
