/* The least that a broker can do: one thread responds to each small Produce request, and stores nothing.
 *
 * It prints its port, and serves produce_load until it is killed. That client sends each request in one piece, and only
 * after the last response, so one read is one request.
 */
#define _GNU_SOURCE
#include "wire.h"

#include <sys/epoll.h>

static void watch(int poll, int fd) {
    struct epoll_event want = {.events = EPOLLIN, .data.fd = fd};
    if (epoll_ctl(poll, EPOLL_CTL_ADD, fd, &want) != 0) die("epoll_ctl");
}

int main(void) {
    /* Size, correlation id, no tags, one topic "t" with one partition; the remaining zeros mean success. */
    uint8_t response[52] = {0, 0, 0, 48, 0, 0, 0, 0, 0, 2, 2, 't', 2}, request[4096];
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0), poll = epoll_create1(0), on = 1;
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (bind(listener, (struct sockaddr *)&address, size) || listen(listener, 1024) ||
        getsockname(listener, (struct sockaddr *)&address, &size))
        die("listen");
    watch(poll, listener);
    printf("%d\n", ntohs(address.sin_port));
    fflush(stdout);
    for (;;) {
        struct epoll_event events[256];
        int ready = epoll_wait(poll, events, 256, -1);
        for (int i = 0; i < ready; i++) {
            int fd = events[i].data.fd;
            if (fd == listener) {
                watch(poll, accept(listener, NULL, NULL));
            } else if (recv(fd, request, sizeof request, 0) < 12) {
                close(fd);
            } else {
                memcpy(response + 4, request + 8, 4);
                send(fd, response, sizeof response, MSG_NOSIGNAL);
            }
        }
    }
}
