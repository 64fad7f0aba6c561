// Turns the CAMs of a vehicle that has stopped into a DENM, and cancels it when the vehicle moves.
//
//     verge fn deploy stopped_vehicle.wasm --on 'etsi/cam/#' --publish 'etsi/denm/#'
//
// The DENM goes to the CAM's topic with the first level `cam` replaced by `denm`.
// --config is the time a vehicle must stand, in whole seconds, such as `120`. The default is 70.

#include "verge.h"

// Longer than a wait at a red light.
#define STOOD_SECS_DEFAULT 70
#define STOPPED_SPEED_MAX 0.1
// Allows for the drift of a satellite position.
#define STOPPED_DISTANCE_M_MAX 10
// A vehicle without a warning is forgotten after this long without a CAM.
#define SILENCE_SECS_MAX 60
#define VALIDITY_SECS 600
#define TOPIC_BYTES_MAX 1024

// TimestampIts counts from 2004 and includes the five leap seconds since then.
#define ITS_EPOCH_MS (1072915200000 - 5000)

// A station id is unique only for one principal, among the topics that are the same up to their level `cam`.
struct key {
    uint64_t namespace_hash, station;
};

// The state of a stopped vehicle. Moving vehicles have none.
struct stop {
    uint64_t client_hash, topic_hash; // of the last CAM
    struct verge_position position;
    uint64_t stood_ms;
    uint64_t reference_time; // of the last DENM, or 0 before the first
    uint16_t cam_time;       // of the last CAM, modulo 65,536 ms
    uint16_t sequence_number;
};

enum denm_kind { WARNING, CANCELLATION };

struct bits {
    uint8_t bytes[64];
    uint32_t count;
};

static bool is_vehicle(double station_type);
static bool read_config(uint32_t *stood_secs);
static uint64_t hash_of(int32_t field, bool up_to_cam);
static bool publish_denm(uint32_t station, struct stop *stop, enum denm_kind kind);
static struct bits encode_denm(uint32_t station, const struct stop *stop, enum denm_kind kind);

int32_t verge_call(void) {
    uint32_t stood_secs;
    if (!read_config(&stood_secs)) {
        VERGE_LOG("the config must be a whole number of seconds");
        return 1;
    }
    struct verge_v2x_fields fields;
    if (verge_v2x_fields(&fields, sizeof fields) < 0 || !is_vehicle(fields.station_type)) return 0;
    struct verge_v2x cam = fields.common;
    if (cam.message_id != VERGE_CAM) return 0;
    if (__builtin_isnan(cam.station_id + cam.lat + cam.lon + cam.speed + cam.time)) return 0;
    uint32_t station = (uint32_t)cam.station_id;
    uint16_t cam_time = (uint16_t)(int64_t)cam.time;
    struct verge_position position = {cam.lat, cam.lon};
    bool stopped = cam.speed < STOPPED_SPEED_MAX;

    // A client chooses its ClientId and its station id, but not its principal.
    uint64_t sender_hash = hash_of(VERGE_PRINCIPAL, false) * 31 + hash_of(VERGE_REALM, false);
    struct key key = {hash_of(VERGE_TOPIC, true) ^ sender_hash, station};
    uint64_t client_hash = hash_of(VERGE_CLIENT_ID, false), topic_hash = hash_of(VERGE_TOPIC, false);
    struct stop stop;
    bool known = verge_kv_get(&key, sizeof key, &stop, sizeof stop) == sizeof stop;
    if (known) {
        // Another client cannot speak for the vehicle, unless it may publish on the vehicle's topic.
        if (client_hash != stop.client_hash && topic_hash != stop.topic_hash) return 0;
        // The vehicle's clock measures the stop, so delayed or replayed CAMs give the same result.
        uint16_t elapsed_ms = (uint16_t)(cam_time - stop.cam_time);
        bool repeated_or_reordered = elapsed_ms == 0 || elapsed_ms > INT16_MAX;
        if (repeated_or_reordered) return 0;
        stop.stood_ms += elapsed_ms;
        stop.cam_time = cam_time;
    }
    if (known && (!stopped || verge_distance_m(stop.position, position) > STOPPED_DISTANCE_M_MAX)) {
        if (stop.reference_time && !publish_denm(station, &stop, CANCELLATION)) return 1;
        verge_kv_delete(&key, sizeof key);
        known = false;
    }
    if (!stopped) return 0;
    if (!known) stop = (struct stop){.position = position, .cam_time = cam_time};
    stop.client_hash = client_hash;
    stop.topic_hash = topic_hash;

    int64_t age_ms = verge_now() - ITS_EPOCH_MS - (int64_t)stop.reference_time;
    bool due = stop.reference_time ? age_ms >= VALIDITY_SECS * 1000 / 2
                                   : stop.stood_ms >= stood_secs * 1000;
    if (due && !publish_denm(station, &stop, WARNING)) return 1;

    uint32_t ttl_secs = stop.reference_time ? VALIDITY_SECS : SILENCE_SECS_MAX;
    if (verge_kv_set(&key, sizeof key, &stop, sizeof stop, ttl_secs) != 0) {
        // Failing would discard a cancellation of this call.
        VERGE_LOG("too many stopped vehicles: one is not tracked");
    }
    return 0;
}

// From mopeds (3) to trams (11), and agricultural vehicles (14). An unknown station may be one.
static bool is_vehicle(double station_type) {
    return __builtin_isnan(station_type) || (station_type >= 3 && station_type <= 11) ||
           station_type == 14;
}

static bool read_config(uint32_t *stood_secs) {
    char config[16];
    uint32_t len = (uint32_t)verge_get(VERGE_CONFIG, config, sizeof config);
    *stood_secs = STOOD_SECS_DEFAULT;
    if (len == 0) return true;
    const char *at = config;
    return len <= sizeof config && verge_parse_number(&at, config + len, stood_secs) &&
           at == config + len;
}

// Where the first level `cam` begins, or `len`.
static uint32_t find_cam(const char *topic, uint32_t len) {
    for (uint32_t at = 0; at + 3 <= len; at++) {
        const char *level = topic + at;
        bool whole = (at == 0 || level[-1] == '/') && (at + 3 == len || level[3] == '/');
        if (whole && level[0] == 'c' && level[1] == 'a' && level[2] == 'm') return at;
    }
    return len;
}

// FNV-1a
static uint64_t hash_of(int32_t field, bool up_to_cam) {
    char text[TOPIC_BYTES_MAX];
    int32_t found = verge_get(field, text, sizeof text);
    uint32_t len = found < 0 ? 0 : (uint32_t)found;
    if (len > sizeof text) len = sizeof text;
    if (up_to_cam) len = find_cam(text, len);
    uint64_t hash = 0xcbf29ce484222325;
    for (uint32_t at = 0; at < len; at++) hash = (hash ^ (uint8_t)text[at]) * 0x100000001b3;
    return hash;
}

// Writes the DENM's topic. Returns its length, or 0 if there is none.
static uint32_t denm_topic(char topic[static TOPIC_BYTES_MAX + 1]) {
    uint32_t len = (uint32_t)verge_get(VERGE_TOPIC, topic, TOPIC_BYTES_MAX);
    uint32_t at = len > TOPIC_BYTES_MAX ? len : find_cam(topic, len);
    if (at == len) return 0;
    __builtin_memmove(topic + at + 4, topic + at + 3, len - at - 3);
    __builtin_memcpy(topic + at, "denm", 4);
    return len + 1;
}

static bool publish_denm(uint32_t station, struct stop *stop, enum denm_kind kind) {
    char topic[TOPIC_BYTES_MAX + 1];
    uint32_t topic_len = denm_topic(topic);
    if (topic_len == 0) {
        VERGE_LOG("the CAM's topic is too long or has no level `cam`");
        return false;
    }
    uint64_t now = (uint64_t)(verge_now() - ITS_EPOCH_MS);
    // Taken from the clock, because a counter would repeat at other nodes and after a restart.
    if (!stop->reference_time) stop->sequence_number = (uint16_t)now;
    // Receivers ignore a DENM that is not later than the one they have.
    stop->reference_time = now > stop->reference_time ? now : stop->reference_time + 1;

    struct bits denm = encode_denm(station, stop, kind);
    if (verge_publish(topic, topic_len, denm.bytes, (denm.count + 7) / 8, VERGE_QOS_1) != 0) {
        VERGE_LOG("the DENM's topic is not allowed: see --publish");
        return false;
    }
    return true;
}

// Appends the low `width` bits of `value`, the most significant first.
static void put(struct bits *bits, uint32_t width, uint64_t value) {
    for (; width > 0; width--, bits->count++) {
        bits->bytes[bits->count / 8] |= (value >> (width - 1) & 1) << (7 - bits->count % 8);
    }
}

// ETSI EN 302 637-3 in unaligned PER: each number is its offset from the lower bound of its type.
static struct bits encode_denm(uint32_t station, const struct stop *stop, enum denm_kind kind) {
    struct bits denm = {0};
    bool warning = kind == WARNING;
    put(&denm, 8, 2);                   // protocolVersion
    put(&denm, 8, VERGE_DENM);          // messageID
    put(&denm, 32, station);            // stationID
    put(&denm, 3, warning ? 0x6 : 0x0); // present: situation, location, alacarte

    // ManagementContainer. validityDuration is left out, because 600 s is its default.
    _Static_assert(VALIDITY_SECS == 600, "encode validityDuration");
    put(&denm, 1, 0);                      // no extension
    put(&denm, 1, !warning);               // present: termination
    put(&denm, 4, 0x8);                    // present: relevanceDistance, none of the other three
    put(&denm, 32, station);               // originatingStationID
    put(&denm, 16, stop->sequence_number); // sequenceNumber
    put(&denm, 42, stop->reference_time);  // detectionTime, from which the validity counts
    put(&denm, 42, stop->reference_time);  // referenceTime
    if (!warning) put(&denm, 1, 0);        // termination: isCancellation
    put(&denm, 31, (uint64_t)((stop->position.lat + 90) * 1e7 + 0.5));
    put(&denm, 32, (uint64_t)((stop->position.lon + 180) * 1e7 + 0.5));
    put(&denm, 12, 4095);   // semiMajorConfidence: unavailable
    put(&denm, 12, 4095);   // semiMinorConfidence: unavailable
    put(&denm, 12, 3601);   // semiMajorOrientation: unavailable
    put(&denm, 20, 900001); // altitudeValue: unavailable
    put(&denm, 4, 15);      // altitudeConfidence: unavailable
    put(&denm, 3, 3);       // relevanceDistance: lessThan500m
    put(&denm, 8, 15);      // stationType: roadSideUnit
    if (!warning) return denm;

    // SituationContainer
    put(&denm, 3, 0);  // no extension, no optional field
    put(&denm, 3, 1);  // informationQuality: lowest
    put(&denm, 1, 0);  // eventType: no extension
    put(&denm, 8, 94); // causeCode: stationaryVehicle
    put(&denm, 8, 0);  // subCauseCode: unavailable

    // LocationContainer, which the standard requires in a warning
    put(&denm, 4, 0); // no extension, no optional field
    put(&denm, 3, 0); // one trace
    put(&denm, 6, 0); // of no points
    return denm;
}
