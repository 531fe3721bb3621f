// A tool for valgrind that logs the thread, the instruction and the address of each write to memory. `sharing` builds it.
//
// It appends to the file LOG_PATH while that exists. Valgrind runs one thread at a time, so the buffer needs no lock.

#include "pub_tool_basics.h"
#include "pub_tool_libcfile.h"
#include "pub_tool_machine.h"
#include "pub_tool_threadstate.h"
#include "pub_tool_tooliface.h"
#include "pub_tool_vki.h"

#define BUFFERED_MAX 4096

static struct Write {
    ULong thread, instruction, address;
} buffer[BUFFERED_MAX];
static Int buffered;

static void log_write(Addr instruction, Addr address) {
    buffer[buffered++] = (struct Write){VG_(get_running_tid)(), instruction, address};
    if (buffered < BUFFERED_MAX) return;
    buffered = 0;
    Int file = VG_(fd_open)(LOG_PATH, VKI_O_WRONLY | VKI_O_APPEND, 0);
    if (file < 0) return;
    VG_(write)(file, buffer, sizeof buffer);
    VG_(close)(file);
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *block, const VexGuestLayout *layout, const VexGuestExtents *extents,
                        const VexArchInfo *host, IRType guest_word, IRType host_word) {
    IRSB *copy = deepCopyIRSBExceptStmts(block);
    Addr instruction = 0;
    for (Int at = 0; at < block->stmts_used; at++) {
        IRStmt *statement = block->stmts[at];
        IRExpr *address = NULL;
        if (statement->tag == Ist_IMark) instruction = statement->Ist.IMark.addr;
        if (statement->tag == Ist_Store) address = statement->Ist.Store.addr;
        if (statement->tag == Ist_CAS) address = statement->Ist.CAS.details->addr;
        if (address) {
            IRExpr **arguments = mkIRExprVec_2(mkIRExpr_HWord(instruction), address);
            IRDirty *call = unsafeIRDirty_0_N(0, "log_write", VG_(fnptr_to_fnentry)(log_write), arguments);
            addStmtToIRSB(copy, IRStmt_Dirty(call));
        }
        addStmtToIRSB(copy, statement);
    }
    return copy;
}

static void start(void) {}

static void finish(Int exit_code) {}

static void describe(void) {
    VG_(details_name)("writes");
    VG_(details_description)("a log of the writes to memory");
    VG_(details_copyright_author)("Part of Larder's benchmarks.");
    VG_(details_bug_reports_to)("Larder's maintainers");
    VG_(basic_tool_funcs)(start, instrument, finish);
}

VG_DETERMINE_INTERFACE_VERSION(describe)
