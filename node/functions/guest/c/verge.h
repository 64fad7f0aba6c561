// The interface of a Verge function, version 1. docs/develop/functions.md describes it.
//
// A function is a wasm32 module, and needs no C library. It defines verge_call(), which the
// node calls once for each trigger. A pointer outside the module's memory traps.

#ifndef VERGE_H
#define VERGE_H

#include <stdbool.h>
#include <stdint.h>

#define VERGE_IMPORT(name) __attribute__((import_module("verge_v1"), import_name(name)))

// Returns 0 on success. Any other value discards the call's outputs and state changes.
__attribute__((export_name("verge_call"))) int32_t verge_call(void);

enum verge_error {
    VERGE_ABSENT = -1,  // no such key, or the payload is no V2X message
    VERGE_DENIED = -2,  // not allowed by --publish or --sink
    VERGE_INVALID = -3, // an argument is malformed or too long
    VERGE_FULL = -4,    // the key-value state is at its limit for this sender
};

enum verge_field {
    VERGE_TRIGGER = 0, // "message", "event", "timer" or "rule"
    VERGE_TOPIC = 1,   // for an event its name, for a rule its id
    VERGE_PAYLOAD = 2, // JSON for an event or a rule
    VERGE_CLIENT_ID = 3,
    VERGE_NODE = 4,
    VERGE_CONFIG = 5, // the text given with --config
    VERGE_PRINCIPAL = 6, // the sender's verified name, or empty; VERGE_INVALID at older nodes
    VERGE_REALM = 7,
};

enum verge_flags { VERGE_QOS_0 = 0, VERGE_QOS_1 = 1, VERGE_QOS_2 = 2, VERGE_RETAIN = 4 };

enum verge_message_id {
    VERGE_DENM = 1,
    VERGE_CAM = 2,
    VERGE_SPATEM = 4,
    VERGE_MAPEM = 5,
    VERGE_IVIM = 6,
    VERGE_CPM = 14,
    VERGE_BSM = 20,
};

// The common fields of a V2X message. An unavailable field is NaN.
struct verge_v2x {
    double message_id; // a verge_message_id
    double station_id;
    double time;     // ms since 1970; a UPER CAM only carries it modulo 65,536 ms
    double lat, lon; // degrees
    double speed;    // m/s
    double heading;  // degrees clockwise from north
    double cause;    // of a DENM
};

// All fields of a V2X message.
struct verge_v2x_fields {
    struct verge_v2x common;
    double station_type;
    double originating_station_id, sequence_number; // a DENM's action id
    double termination;                             // 0 for a cancellation, 1 for a negation
    double sub_cause;
};

// Copies at most `capacity` bytes of a field, without a terminating NUL. Returns its full length.
VERGE_IMPORT("get") int32_t verge_get(enum verge_field field, void *buffer, uint32_t capacity);

// Milliseconds since 1970, constant during a call.
VERGE_IMPORT("now") int64_t verge_now(void);

// Decodes the payload. Returns 0 or VERGE_ABSENT.
VERGE_IMPORT("v2x") int32_t verge_v2x(struct verge_v2x *message);

// The same for at most `capacity` bytes of all fields. Returns their full length, or VERGE_ABSENT.
VERGE_IMPORT("v2x_fields")
int32_t verge_v2x_fields(struct verge_v2x_fields *message, uint32_t capacity);

// Publishes once the call has succeeded. Returns 0, VERGE_DENIED or VERGE_INVALID.
VERGE_IMPORT("publish")
int32_t verge_publish(const char *topic, uint32_t topic_len, const void *payload,
                      uint32_t payload_len, uint32_t flags);

// Writes a JSON object to a sink once the call has succeeded. Returns as verge_publish() does.
VERGE_IMPORT("sink")
int32_t verge_sink(const char *name, uint32_t name_len, const char *json, uint32_t json_len);

// Adds a line to `verge fn logs`.
VERGE_IMPORT("log") void verge_log(const char *text, uint32_t len);
#define VERGE_LOG(literal) verge_log("" literal, sizeof(literal) - 1)

// Copies at most `capacity` bytes of a value. Returns its full length, or VERGE_ABSENT.
VERGE_IMPORT("kv_get")
int32_t verge_kv_get(const void *key, uint32_t key_len, void *buffer, uint32_t capacity);

// With a `ttl_secs` of 0 the entry does not expire. Returns 0, VERGE_INVALID or VERGE_FULL.
VERGE_IMPORT("kv_set")
int32_t verge_kv_set(const void *key, uint32_t key_len, const void *value, uint32_t value_len,
                     uint32_t ttl_secs);

// The same for an entry that is stored with the call's outputs, and survives a restart.
VERGE_IMPORT("kv_set_durable")
int32_t verge_kv_set_durable(const void *key, uint32_t key_len, const void *value,
                             uint32_t value_len, uint32_t ttl_secs);

VERGE_IMPORT("kv_delete") void verge_kv_delete(const void *key, uint32_t key_len);

// Helpers, which run in the module.

struct verge_position {
    double lat, lon;
};

// Decodes the payload. Returns whether it is a CAM with a position.
static inline bool verge_cam(struct verge_v2x *cam) {
    return verge_v2x(cam) == 0 && cam->message_id == VERGE_CAM &&
           !__builtin_isnan(cam->station_id + cam->lat + cam->lon);
}

// The distance on a flat map, which is accurate enough over a few kilometres.
static inline double verge_distance_m(struct verge_position a, struct verge_position b) {
    double radians = a.lat * 0.017453292519943295, x = radians * radians;
    double cosine = 1 - x / 2 * (1 - x / 12 * (1 - x / 30 * (1 - x / 56)));
    double lon_degrees = __builtin_fabs(a.lon - b.lon);
    double east = (lon_degrees > 180 ? 360 - lon_degrees : lon_degrees) * cosine;
    double north = a.lat - b.lat;
    return 111195 * __builtin_sqrt(east * east + north * north);
}

// Parses one to six decimal digits and the spaces around them, and advances `text`.
static inline bool verge_parse_number(const char **text, const char *end, uint32_t *number) {
    const char *at = *text;
    uint32_t digits = 0;
    while (at < end && *at == ' ') at++;
    for (*number = 0; at < end && *at >= '0' && *at <= '9'; digits++) {
        *number = *number * 10 + (uint32_t)(*at++ - '0');
    }
    while (at < end && *at == ' ') at++;
    *text = at;
    return digits >= 1 && digits <= 6;
}

#endif
